//! Two cores want a semaphore that a third one releases.

use std::sync::Arc;

use ringbolt::base::CoreId;

use crate::base::shared::CoreSemaphore;
use crate::{check, spawn};

#[test]
fn a_core_in_line_gets_its_turn_even_if_the_one_before_it_leaves() {
    check(|| {
        let semaphore = Arc::new(CoreSemaphore::new(1));
        assert!(semaphore.try_acquire(CoreId(0), 1, drop));
        let [patient, impatient] = [Arc::clone(&semaphore), Arc::clone(&semaphore)];
        let patient = spawn(move || patient.try_acquire(CoreId(1), 1, drop));
        let impatient = spawn(move || {
            let mut woken = None;
            match impatient.try_acquire(CoreId(2), 1, drop) {
                true => impatient.release(1, |core| woken = Some(core)),
                false => impatient.leave(CoreId(2), |core| woken = Some(core)),
            }
            woken
        });
        let mut woken = None;
        semaphore.release(1, |core| woken = Some(core));
        let woken = [woken, impatient.join().expect("a core")];
        let has_acquired = patient.join().expect("a core");
        assert!(!semaphore.try_acquire(CoreId(0), 1, drop), "it is taken, or promised to core 1");
        if !has_acquired {
            assert!(woken.contains(&Some(CoreId(1))), "lost wake-up");
            assert!(semaphore.try_acquire(CoreId(1), 1, drop));
        }
    });
}
