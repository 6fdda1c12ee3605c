//! The tree `values`: large versions by number. It grows at its right edge.
//!
//! When a version is replaced, a merge marks its value in the branch above its leaf. So the leaf is
//! neither read nor written. A leaf goes unread once a compaction has passed all of its values. It
//! is **cleaned**, written again without the marked ones, once a compaction has passed its newest
//! mark and half of it is marked.
//!
//! | sum of a leaf | meaning |
//! |---|---|
//! | `live`, `bytes` | values without a mark |
//! | `newest` | the highest revision that has replaced one |
//! | `oldest` | the revision before that, if half of the leaf is marked |
//! | `hash` | the marks: bit `number % 64` |

use std::collections::BTreeMap;

use super::aggregate::{Aggregate, Child};
use crate::base::Revision;
use crate::base::canary::{Canary, is_planted};
use crate::base::record::Malformed;

/// The numbers of one leaf are closer together than this, so that each has a bit of its own.
pub(super) const LEAF_SPAN: u64 = u64::BITS as u64;

/// The key of a value in its tree.
#[must_use]
pub fn value_key(number: u64) -> [u8; 8] {
    number.to_be_bytes()
}

/// The number that a key of `values` names.
pub(super) fn value_number(key: &[u8]) -> Result<u64, Malformed> {
    let key = key.try_into().map_err(|_| Malformed("a value's key of another length"))?;
    Ok(u64::from_be_bytes(key))
}

/// Whether the sums of a leaf mark the value of this key.
pub(super) fn is_marked(leaf: &Aggregate, key: &[u8]) -> Result<bool, Malformed> {
    Ok(leaf.hash & bit(value_number(key)?) != 0)
}

fn bit(number: u64) -> u64 {
    1 << (number % LEAF_SPAN)
}

/// A value whose version was replaced.
#[derive(Clone, Copy, Debug)]
pub struct Replacement {
    /// The revision that replaced it.
    pub revision: Revision,
    /// Bytes of the value's entry.
    pub bytes: u64,
}

/// What a merge does to the old leaves of `values`.
#[derive(Debug, Default)]
pub struct ValueSweep {
    /// The values that it marks, by number.
    pub replaced: BTreeMap<u64, Replacement>,
    /// Bytes of the leaves that it may still clean.
    pub cleans_bytes: usize,
    /// It cleans a leaf however little of it is marked.
    pub is_thorough: bool,
    /// Values are replaced without being read, so new leaves need not stay in memory.
    pub are_unread: bool,
}

impl ValueSweep {
    fn below(&self, upper: Option<&[u8]>) -> impl Iterator<Item = (&u64, &Replacement)> {
        let is_below = move |number| upper.is_none_or(|upper| &value_key(number)[..] < upper);
        self.replaced.iter().take_while(move |(number, _)| is_below(**number))
    }

    /// The next leaf with its new marks. Its keys are below `upper`.
    pub(super) fn marked(&self, mut leaf: Child, upper: Option<&[u8]>) -> Result<Child, Malformed> {
        let total = &mut leaf.total;
        for (number, Replacement { revision, bytes }) in self.below(upper) {
            if total.live == 0 || total.hash & bit(*number) != 0 {
                return Err(Malformed("a value is missing that a version names"));
            }
            total.hash |= bit(*number);
            total.live -= 1;
            total.bytes = total.bytes.saturating_sub(*bytes);
            total.newest = match is_planted(Canary::ValueFreedEarly) {
                true => *revision,
                false => total.newest.max(*revision),
            };
            if total.bytes <= u64::from(leaf.at.logical) / 2 {
                total.oldest = total.newest.before();
            }
        }
        Ok(leaf)
    }

    /// The merge has passed that leaf.
    pub(super) fn pass(&mut self, upper: Option<&[u8]>) {
        for _ in 0..self.below(upper).count() {
            self.replaced.pop_first();
        }
    }

    /// Whether the merge has to go through the next branch.
    pub(super) fn enters(&self, branch: &Child, upper: Option<&[u8]>) -> bool {
        self.below(upper).next().is_some() || self.is_thorough && has_marks(branch)
    }

    /// Whether the merge cleans a leaf. No read is below `cut`.
    pub(super) fn cleans(&self, leaf: &Child, cut: Revision) -> bool {
        let is_worth = leaf.total.oldest < cut || self.is_thorough && has_marks(leaf);
        is_worth && leaf.total.newest <= cut && self.cleans_bytes > 0
    }
}

fn has_marks(child: &Child) -> bool {
    child.total.newest > Revision(0)
}
