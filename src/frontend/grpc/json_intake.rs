//! Begins a JSON call on a stream, as the gRPC call that it stands for.

use super::connection::Connection;
use super::streams::StreamKind;
use crate::frontend::gateway::{JsonAnswers, metadata, refusal, requests};
use crate::frontend::http_call::JsonCall;
use crate::frontend::methods::{self, Flow, METHODS, Method};
use crate::frontend::status::Status;
use crate::wire::json::Mapping;

impl Connection {
    /// Begins a call on a stream whose request is whole, or says why not.
    pub(in crate::frontend) fn begin_json(&mut self, index: usize, call: JsonCall) {
        let headers = call.headers.clone();
        if let Err(status) = self.try_json(index, call) {
            self.plain_response(index, refusal(&status, headers));
        }
    }

    fn try_json(&mut self, index: usize, call: JsonCall) -> Result<(), Status> {
        let JsonCall { method, request, headers } = call;
        let Method { service, name, path, flow, .. } = METHODS[method];
        let is_bidi = flow == Flow::BidiStream;
        let mapping = Mapping::find(service, name).ok_or_else(|| methods::unimplemented(path))?;
        let requests = requests(&mapping, request.body(), is_bidi, &self.ctx.settings)?;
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
        if is_bidi {
            self.run(index, |machine, out| machine.on_end(out));
        }
        Ok(())
    }
}
