//! Shows the first core whether the page operations of a core go on.

use crate::node::StepContext;

/// The page operations of one core.
#[derive(Debug, Default)]
pub(in crate::node) struct PageWaits {
    under_way: usize,
    ended: u64,
    /// What the first core was told last.
    told: u64,
}

impl PageWaits {
    pub(in crate::node) fn ended(&mut self) {
        self.under_way = self.under_way.saturating_sub(1);
        self.ended += 1;
    }

    /// A step has begun so many operations.
    pub(in crate::node) fn begun(&mut self, count: usize, ctx: &StepContext) {
        self.under_way += count;
        let number = if self.under_way == 0 { 0 } else { self.ended + 1 };
        if std::mem::replace(&mut self.told, number) != number {
            ctx.shared.store.set_page_wait(ctx.core, number);
        }
    }
}
