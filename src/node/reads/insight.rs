//! Answers `top`, `du` and `slow`, once access control has let the call in.

use crate::node::mail::Origin;
use crate::node::{Core, Outbox};
use crate::wire::call::Answer;
use crate::wire::insight::{InsightAnswer, InsightFinding, InsightRequest};

impl Core {
    pub(in crate::node) fn insight(
        &mut self,
        origin: Origin,
        request: InsightRequest,
        out: &mut Outbox,
    ) {
        let (load, now) = (&self.ctx.shared.load, self.ctx.now);
        let finding = match request {
            InsightRequest::Usage(query) => {
                return self.reader.usage(&mut self.ctx, origin, query, out);
            }
            InsightRequest::Slow => InsightFinding::Slow { calls: load.slow_calls(), now },
            InsightRequest::Top { session, lifetime_ms, query } => {
                let (counts, interval_ns) = load.top(now, (session, lifetime_ms), query);
                let members = self.ctx.shared.status.members().len();
                InsightFinding::Top { counts, interval_ns, members }
            }
        };
        let revision = self.ctx.shared.ring.visible().revision;
        let answer = Answer::Insight(Box::new(InsightAnswer { revision, finding }));
        self.ctx.answer(origin, Ok(answer), out);
    }
}
