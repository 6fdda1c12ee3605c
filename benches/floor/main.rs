//! What the kernel alone takes for a request at a low rate, on this machine and this disk.
//! `cargo bench --bench floor -- bulk` times a whole store instead: see bulk.rs.
//!
//! The members here are threads with blocking sockets. They have no protocol and no store. The
//! leader reads all requests that wait, passes them to its followers, and answers when each member
//! has made one durable write. It never tells them of the commit.

#![allow(clippy::disallowed_methods, clippy::print_stdout, reason = "it reports real time")]

mod bulk;

use std::fs::{self, File};
use std::io::{self, Read, Write};
use std::net::{Shutdown, TcpListener, TcpStream};
use std::os::unix::fs::{FileExt, OpenOptionsExt};
use std::thread;
use std::time::{Duration, Instant};

const REQUEST_BYTES: usize = 1_024;
const BLOCK_BYTES: usize = 4_096;
const BATCH_BYTES: usize = 32 << 10;
const LOG_BYTES: usize = 16 << 20;
const SECONDS: u32 = 4;

#[repr(align(4096))]
struct Batch([u8; BATCH_BYTES]);

fn connection() -> io::Result<(TcpStream, TcpStream)> {
    let listener = TcpListener::bind("127.0.0.1:0")?;
    let (near, far) = (TcpStream::connect(listener.local_addr()?)?, listener.accept()?.0);
    near.set_nodelay(true)?;
    far.set_nodelay(true)?;
    Ok((near, far))
}

/// A file without a name whose blocks are all written.
fn log_file() -> io::Result<File> {
    let path = concat!(env!("CARGO_TARGET_TMPDIR"), "/floor.log");
    fs::write(path, vec![1; LOG_BYTES + BATCH_BYTES])?;
    let file =
        File::options().write(true).custom_flags(libc::O_DIRECT | libc::O_DSYNC).open(path)?;
    fs::remove_file(path)?;
    // A direct write drops the pages that it covers from the cache.
    for offset in (0..=LOG_BYTES).step_by(BATCH_BYTES) {
        file.write_all_at(&Batch([1; BATCH_BYTES]).0, offset as u64)?;
    }
    file.sync_all()?;
    Ok(file)
}

/// Serves until `from` ends, with one byte of answer for each request. The thread's CPU time in ns.
fn serve(mut from: TcpStream, log: Option<File>, mut followers: Vec<TcpStream>) -> io::Result<u64> {
    let (mut batch, mut offset) = (Batch([0; BATCH_BYTES]), 0);
    while let read @ 1.. = from.read(&mut batch.0)? {
        let bytes = read.next_multiple_of(REQUEST_BYTES);
        from.read_exact(&mut batch.0[read..bytes])?;
        followers.iter_mut().try_for_each(|one| one.write_all(&batch.0[..bytes]))?;
        if let Some(log) = &log {
            let blocks = &batch.0[..bytes.next_multiple_of(BLOCK_BYTES)];
            log.write_all_at(blocks, offset as u64)?;
            offset = (offset + blocks.len()) % LOG_BYTES;
        }
        let answers = &mut batch.0[..bytes / REQUEST_BYTES];
        followers.iter_mut().try_for_each(|one| one.read_exact(answers))?;
        from.write_all(answers)?;
    }
    let times = fs::read_to_string("/proc/thread-self/schedstat")?;
    times.split(' ').next().unwrap_or_default().parse().map_err(io::Error::other)
}

/// Microseconds of CPU time of all members for each request.
fn measure(members: usize, writes: bool, rate: u32) -> io::Result<u64> {
    let (mut threads, mut followers) = (Vec::new(), Vec::new());
    let mut start = |followers| -> io::Result<TcpStream> {
        let ((near, far), log) = (connection()?, writes.then(log_file).transpose()?);
        threads.push(thread::spawn(move || serve(far, log, followers)));
        Ok(near)
    };
    for _ in 1..members {
        followers.push(start(Vec::new())?);
    }
    let mut leader = start(followers)?;
    let mut answers = leader.try_clone()?;
    let reader = thread::spawn(move || answers.read_to_end(&mut Vec::new()));
    let began = Instant::now();
    for request in 0..rate * SECONDS {
        thread::sleep((Duration::from_secs(request.into()) / rate).saturating_sub(began.elapsed()));
        leader.write_all(&[1; REQUEST_BYTES])?;
    }
    leader.shutdown(Shutdown::Write)?;
    let times = threads.into_iter().map(|member| member.join().expect("a member does not panic"));
    let cpu_ns = times.sum::<io::Result<u64>>()?;
    let answered = reader.join().expect("the client does not panic")?;
    Ok(cpu_ns / 1_000 / answered as u64)
}

fn main() -> io::Result<()> {
    // `cargo test` starts it without this word.
    if !std::env::args().any(|word| word == "--bench") {
        return Ok(());
    }
    if std::env::args().any(|word| word == "bulk") {
        return bulk::report();
    }
    for (what, members, writes, rates) in [
        ("one member, reads", 1, false, &[500][..]),
        ("one member, writes", 1, true, &[100, 500, 2_000, 8_000]),
        ("three members, writes", 3, true, &[500, 1_000, 2_000]),
    ] {
        for &rate in rates {
            println!("{what}, {rate} per second: {} us each", measure(members, writes, rate)?);
        }
    }
    Ok(())
}
