//! What it takes at least to hand out 150,000 pods that are compressed on disk. There is no store
//! and no protocol here, and no replaced value. The disk is not read.

use std::io::{self, Read, Write};
use std::thread;
use std::time::Instant;

use ringbolt::base::Tick;
use ringbolt::bench::values::{SizeRange, ValueShape, Values};

use super::connection;

const POD_BYTES: usize = 10_000;
const LEAF_PODS: usize = 6;
const LEAVES: usize = 150_000 / LEAF_PODS;
/// Leaves that differ. They are used in turn.
const SAMPLES: usize = 1_000;
const PART_BYTES: usize = 1 << 20;

fn leaves() -> Vec<Vec<u8>> {
    let mut values = Values::new(ValueShape::Object("Pod"), SizeRange::fixed(POD_BYTES), 1, 1);
    let mut leaf = |number: usize| {
        let pods = number * LEAF_PODS..(number + 1) * LEAF_PODS;
        let pod = |pod: usize| values.of(format!("pod-{pod}").as_bytes(), Tick(0)).to_vec();
        let mut packed = Vec::with_capacity(LEAF_PODS * POD_BYTES);
        let plain = pods.map(pod).collect::<Vec<_>>().concat();
        zstd_safe::compress(&mut packed, &plain, 1).expect("pods get smaller");
        packed
    };
    (0..SAMPLES).map(&mut leaf).collect()
}

fn expand(leaves: &[Vec<u8>], to: &mut dyn Write) -> io::Result<()> {
    let (mut context, mut plain) = (zstd_safe::DCtx::create(), Vec::with_capacity(PART_BYTES));
    leaves.iter().cycle().take(LEAVES).try_for_each(|leaf| {
        context.decompress(&mut plain, leaf).expect("a leaf");
        to.write_all(&plain)
    })
}

/// Passes what `send` writes through a socket, to a thread that writes it to `to`.
fn transfer(
    send: impl FnOnce(&mut dyn Write) -> io::Result<()>,
    to: &mut (dyn Write + Send),
) -> io::Result<()> {
    let (mut near, mut far) = connection()?;
    thread::scope(|scope| {
        let client = scope.spawn(move || {
            let mut part = vec![0; PART_BYTES];
            while let read @ 1.. = far.read(&mut part)? {
                to.write_all(&part[..read])?;
            }
            Ok(())
        });
        let sent = send(&mut near);
        drop(near);
        sent.and(client.join().expect("the client does not panic"))
    })
}

pub fn report() -> io::Result<()> {
    let leaves = leaves();
    let timed = |what: &str, work: &dyn Fn() -> io::Result<()>| {
        let start = Instant::now();
        work().map(|()| println!("{what}: {:.1} s", start.elapsed().as_secs_f64()))
    };
    timed("expand", &|| expand(&leaves, &mut io::sink()))?;
    timed("expand and send", &|| transfer(|to| expand(&leaves, to), &mut io::sink()))
}
