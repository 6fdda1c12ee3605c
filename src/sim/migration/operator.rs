//! An operator who runs `utl move --wait --switch` until one member has switched, and interrupts or
//! kills it.

use super::MoveSite;
use super::directory::ModelRequest;
use super::node::MovingNode;
use crate::base::Tick;
use crate::migrate::switch::{MoveView, SwitchCommand, SwitchInput, SwitchOutcome, SwitchOutput};

#[derive(Default)]
pub(super) struct MoveOperator {
    /// The place of its node, and the command.
    command: Option<(usize, SwitchCommand)>,
    has_asked: bool,
    next_at: Tick,
}

impl MoveOperator {
    pub(super) fn step(&mut self, site: &mut MoveSite, nodes: &mut [MovingNode], is_calm: bool) {
        let Some((place, command)) = &mut self.command else {
            // Once a member has switched, the others have to follow by themselves.
            if site.now >= self.next_at && !nodes.iter().any(|node| node.dir.has_decoy) {
                let place = site.prng.below(nodes.len() as u64) as usize;
                (self.command, self.has_asked) =
                    (Some((place, SwitchCommand::new(true, true))), false);
            }
            return;
        };
        let node = &mut nodes[*place];
        let is_disturbed =
            !is_calm && site.prng.below(if self.has_asked { 80 } else { 2_000 }) == 0;
        if is_disturbed && site.prng.percent(30) {
            return self.end(site, node);
        }
        let first =
            if is_disturbed { SwitchInput::Interrupt } else { SwitchInput::View(look(node)) };
        let (mut next, mut out) = (Some(first), Vec::new());
        while let Some(input) = next.take() {
            command.step(site.now, input, &mut out);
            let folder = node.dir.folder.as_mut();
            match out.pop() {
                Some(SwitchOutput::Ask(attempt)) => {
                    let request = ModelRequest { attempt, is_locked: true, is_claimed: false };
                    folder.expect("a move runs").request = Some(request);
                    self.has_asked = true;
                }
                Some(SwitchOutput::Withdraw) => {
                    let open = folder.and_then(|it| it.request.take_if(|it| !it.is_claimed));
                    next = Some(SwitchInput::Withdrawn(open.is_some()));
                }
                Some(SwitchOutput::End(outcome)) => {
                    assert!(site.has_crossed || outcome != SwitchOutcome::Switched, "none serves");
                    let is_called_off = matches!(outcome, SwitchOutcome::CalledOff(_));
                    site.report.called_off += usize::from(is_called_off && self.has_asked);
                    return self.end(site, node);
                }
                Some(SwitchOutput::Progress(_)) | None => {}
            }
        }
    }

    fn end(&mut self, site: &mut MoveSite, node: &mut MovingNode) {
        let request = node.dir.folder.as_mut().and_then(|folder| folder.request.as_mut());
        request.into_iter().for_each(|request| request.is_locked = false);
        (self.command, self.next_at) = (None, site.after_ms(8_000));
    }
}

fn look(node: &MovingNode) -> MoveView {
    let folder = node.dir.folder.as_ref();
    MoveView {
        is_blank: false,
        is_running: node.is_running(),
        is_fenced: node.dir.has_decoy,
        has_served: node.has_served(),
        report: folder.and_then(|folder| folder.report.clone()),
        problem: folder.and_then(|folder| folder.problem.clone()),
        is_stopped: false,
        has_request: folder.is_some_and(|folder| folder.request.is_some()),
    }
}
