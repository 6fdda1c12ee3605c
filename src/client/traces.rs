//! Sends the spans of traced calls to a collector, by OTLP over gRPC without TLS. One thread does
//! that, so a collector that hangs costs spans and no time.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::thread;
use std::time::Duration;

use opentelemetry_proto::tonic::collector::trace::v1::ExportTraceServiceRequest;
use opentelemetry_proto::tonic::common::v1::any_value::Value;
use opentelemetry_proto::tonic::common::v1::{AnyValue, InstrumentationScope, KeyValue};
use opentelemetry_proto::tonic::resource::v1::Resource;
use opentelemetry_proto::tonic::trace::v1::span::SpanKind;
use opentelemetry_proto::tonic::trace::v1::status::StatusCode;
use opentelemetry_proto::tonic::trace::v1::{ResourceSpans, ScopeSpans, Span, Status};
use prost::Message as _;

use super::{Client, Patience, SILENCE_MIN};
use crate::base::Tick;
use crate::client::endpoint::Endpoint;
use crate::config::Tracing;
use crate::frontend::methods::METHODS;
use crate::frontend::spans::{Attribute, EndedSpan, Tracer};
use crate::frontend::status::{CODE_NAMES, Code};
use crate::log;
use crate::runtime::clock::{Clock, pause};

const EXPORT: &str = "/opentelemetry.proto.collector.trace.v1.TraceService/Export";
const OTLP_PORT: u16 = 4317;
/// Calls whose spans go into one request.
const BATCH_CALLS_MAX: usize = 512;
/// Time between two requests, unless a batch is full.
const BATCH_EVERY: Duration = Duration::from_millis(200);
const CALL_TIME: Duration = Duration::from_secs(10);

struct Exporter {
    tracer: Arc<Tracer>,
    collector: Endpoint,
    resource: Resource,
    clock: Clock,
    client: Option<Client>,
}

/// Starts the thread, which ends with the process.
///
/// # Errors
/// The system starts no more threads.
pub fn export(config: &Tracing, tracer: Arc<Tracer>, clock: Clock) -> Result<(), String> {
    // gRPC also takes the name of a resolver first.
    let address = config.address.split_once(":///").filter(|it| it.0 != "unix");
    let address = address.map_or(&config.address[..], |(_, address)| address);
    let collector = match Endpoint::parse(address, Some(OTLP_PORT)) {
        Ok(collector) => collector,
        Err(why) => {
            log!(Warn, "spans are lost: mend --distributed-tracing-address",
                 "error" => why.to_string());
            return Ok(());
        }
    };
    let names = [("service.name", &config.service), ("service.instance.id", &config.instance)];
    let names = names.into_iter().filter(|(_, name)| !name.is_empty());
    let attributes = names.map(|(key, name)| pair((key, Attribute::Text(name.clone())))).collect();
    let resource = Resource { attributes, ..Resource::default() };
    let exporter = Exporter { tracer, collector, resource, clock, client: None };
    let thread = thread::Builder::new().name("ringbolt-traces".to_owned());
    let started = thread.spawn(move || exporter.run());
    started.map(drop).map_err(|why| format!("cannot start the thread that sends spans: {why}"))
}

impl Exporter {
    fn run(mut self) {
        let mut is_failing = false;
        loop {
            if self.tracer.ended.len() < BATCH_CALLS_MAX || is_failing {
                pause(BATCH_EVERY);
            }
            let ended = std::iter::from_fn(|| self.tracer.ended.pop()).take(BATCH_CALLS_MAX);
            let ended: Vec<EndedSpan> = ended.collect();
            let calls = ended.len() as u64;
            if calls == 0 {
                continue;
            }
            let sent = self.send(ended);
            if let Err(why) = &sent {
                self.tracer.dropped.fetch_add(calls, Ordering::Relaxed);
                self.client.take().into_iter().for_each(Client::close);
                if !is_failing {
                    log!(Warn, "spans are lost: see to the collector, or to \
                                --distributed-tracing-address", "error" => why.as_str());
                }
            }
            is_failing = sent.is_err();
        }
    }

    fn send(&mut self, ended: Vec<EndedSpan>) -> Result<(), String> {
        let epoch_ns = Clock::unix_ns().saturating_sub(self.clock.now().0);
        let spans = ended.into_iter().flat_map(|call| spans_of(call, epoch_ns)).collect();
        let scope = Some(InstrumentationScope { name: "ringbolt".into(), ..Default::default() });
        let scope_spans = vec![ScopeSpans { scope, spans, ..Default::default() }];
        let resource = Some(self.resource.clone());
        let resource_spans = vec![ResourceSpans { resource, scope_spans, ..Default::default() }];
        let request = ExportTraceServiceRequest { resource_spans }.encode_to_vec();
        self.client.take_if(|client| client.has_ended()).into_iter().for_each(Client::close);
        let patience = Patience { dial: CALL_TIME, silence: SILENCE_MIN, ping: CALL_TIME };
        let client = match &mut self.client {
            Some(client) => client,
            none => {
                none.insert(Client::connect(&self.collector, None, patience).map_err(|it| it.why)?)
            }
        };
        client.unary(EXPORT, &[], &request, Some(CALL_TIME)).map(drop).map_err(|it| it.message)
    }
}

/// The span of a call's method, and that of its operation.
fn spans_of(call: EndedSpan, epoch_ns: u64) -> impl Iterator<Item = Span> {
    let EndedSpan { span, method, times, status } = call;
    let [start_time_unix_nano, end_time_unix_nano] = times.map(|Tick(ns)| epoch_ns + ns);
    let common = Span {
        trace_id: span.trace.to_be_bytes().into(),
        trace_state: span.state,
        start_time_unix_nano,
        end_time_unix_nano,
        ..Span::default()
    };
    let operation = span.operation.map(|(name, attributes)| Span {
        span_id: span.ids[1].to_be_bytes().into(),
        parent_span_id: span.ids[0].to_be_bytes().into(),
        name: name.to_owned(),
        kind: SpanKind::Internal.into(),
        attributes: attributes.into_iter().map(pair).collect(),
        ..common.clone()
    });
    let name = &METHODS[method].path[1..];
    let attributes = [
        ("rpc.system.name", "grpc"),
        ("rpc.method", name),
        ("rpc.response.status_code", &canonical_name(status.code)),
    ];
    // The codes that OpenTelemetry counts as faults of a server.
    let is_fault = matches!(
        status.code,
        Code::Unknown
            | Code::DeadlineExceeded
            | Code::Unimplemented
            | Code::Internal
            | Code::Unavailable
            | Code::DataLoss
    );
    let fault = || Status { code: StatusCode::Error.into(), message: status.message.to_string() };
    let server = Span {
        span_id: span.ids[0].to_be_bytes().into(),
        parent_span_id: span.parent.map(|id| id.to_be_bytes().into()).unwrap_or_default(),
        name: name.to_owned(),
        kind: SpanKind::Server.into(),
        attributes: attributes.map(|(key, text)| pair((key, Attribute::Text(text.into())))).into(),
        status: is_fault.then(fault),
        ..common
    };
    [server].into_iter().chain(operation)
}

/// A code as gRPC's specification spells it: `NOT_FOUND` for Go's `NotFound`.
fn canonical_name(code: Code) -> String {
    let name = CODE_NAMES[code as usize].replace("Canceled", "Cancelled");
    let mut text = String::new();
    for (at, letter) in name.char_indices() {
        let follows_word = name[..at].ends_with(|it: char| it.is_ascii_lowercase());
        text.extend((letter.is_ascii_uppercase() && follows_word).then_some('_'));
        text.push(letter.to_ascii_uppercase());
    }
    text
}

fn pair((key, value): (&str, Attribute)) -> KeyValue {
    let value = Some(match value {
        Attribute::Text(text) => Value::StringValue(text),
        Attribute::Int(number) => Value::IntValue(number),
        Attribute::Bool(truth) => Value::BoolValue(truth),
    });
    KeyValue { key: key.to_owned(), value: Some(AnyValue { value }), ..KeyValue::default() }
}
