//! Begins a JSON call on a stream, as the gRPC call that it stands for.

use bytes::Bytes;

use super::connection::Connection;
use super::streams::StreamKind;
use crate::frontend::gateway::{JSON_ON_CORE_BYTES_MAX, JsonAnswers, metadata, refusal, requests};
use crate::frontend::http_call::JsonCall;
use crate::frontend::methods::{self, Flow, METHODS, Method};
use crate::frontend::settings::FrontendSettings;
use crate::frontend::status::Status;
use crate::wire::json::Mapping;

/// The messages in the body of a call.
struct JsonBody {
    mapping: Mapping,
    requests: Vec<Bytes>,
}

fn read_body(method: usize, text: &[u8], settings: &FrontendSettings) -> Result<JsonBody, Status> {
    let Method { service, name, path, flow, .. } = METHODS[method];
    let mapping = Mapping::find(service, name).ok_or_else(|| methods::unimplemented(path))?;
    let requests = requests(&mapping, text, flow == Flow::BidiStream, settings)?;
    Ok(JsonBody { mapping, requests })
}

impl Connection {
    /// Begins a call on a stream whose request is whole, or says why not.
    pub(in crate::frontend) fn begin_json(&mut self, index: usize, call: JsonCall) {
        let (method, text) = (call.method, call.request.body().clone());
        let begin = move |this: &mut Connection, body: Result<JsonBody, Status>| {
            let headers = call.headers.clone();
            if let Err(status) = body.and_then(|body| this.try_json(index, call, body)) {
                this.plain_response(index, refusal(&status, headers));
            }
        };
        if text.len() <= JSON_ON_CORE_BYTES_MAX {
            let body = read_body(method, &text, &self.ctx.settings);
            return begin(self, body);
        }
        let settings = self.ctx.settings.clone();
        self.send_errand(index, text.len(), move || read_body(method, &text, &settings), begin);
    }

    fn try_json(&mut self, index: usize, call: JsonCall, body: JsonBody) -> Result<(), Status> {
        let JsonCall { method, request, headers } = call;
        let JsonBody { mapping, requests } = body;
        let Method { path, flow, .. } = METHODS[method];
        let metadata = metadata(request.headers());
        self.ctx.meters.methods[method].started.one();
        let (role, said) = match self.judge(path, &metadata, Some(method)) {
            Ok((_, role, said)) => (role, said),
            Err(status) => {
                self.ctx.meters.methods[method].ended(status.code, 0);
                return Err(status);
            }
        };
        let credentials = said.credentials(None);
        self.set_call_limits(index, said.requires_leader, said.timeout_ns);
        if let Some(stream) = self.slots.stream(index) {
            stream.kind = StreamKind::Grpc(method, role);
            // A certificate names no user here, as in etcd: it may be that of a proxy.
            stream.credentials = credentials;
            let is_stream = flow != Flow::Unary;
            stream.json = Some(Box::new(JsonAnswers::new(mapping, is_stream, headers)));
        }
        for request in requests {
            self.message(index, request);
        }
        if flow == Flow::BidiStream {
            self.run(index, |machine, out| machine.on_end(out));
        }
        Ok(())
    }
}
