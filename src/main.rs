//! The `ringbolt` binary.

use std::ffi::OsString;
use std::io::IsTerminal;
use std::path::Path;

use ringbolt::{cli, client, log, runtime};

/// A request allocates a handful of small things on one core and frees them there: what mimalloc
/// is made for.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

fn main() {
    // From here on a broken invariant is a line of the log like any other.
    runtime::log::log_panics();
    let streams: (&mut dyn std::io::Write, &mut dyn std::io::Write) =
        (&mut std::io::stdout(), &mut std::io::stderr());
    let serve = |mut start: cli::Start| {
        let clients = start.handover.clients.take();
        let (data_dir, export) = (&mut start.data_dir, client::traces::export);
        match runtime::serve::serve(start.config, data_dir, &start.grant, clients, export) {
            Ok(end) => {
                // The lock goes before the process does, so that a restart finds it free.
                drop(start.data_dir);
                end.exit()
            }
            Err(error) => {
                log!(Fatal, "failed to start", "error" => error);
                1
            }
        }
    };
    let mut args = std::env::args_os().peekable();
    let names =
        |path: &OsString, wanted| Path::new(path).file_name().is_some_and(|name| name == wanted);
    let mut called = args.next().unwrap_or_default();
    // The image has this program as its entry point, and commands for etcd's image name another.
    if names(&called, "ringbolt") {
        let is_program =
            |first: &OsString| ["etcd", "etcdctl", "etcdutl"].iter().any(|name| names(first, name));
        called = args.next_if(is_program).unwrap_or(called);
    }
    let is_called = |wanted| names(&called, wanted);
    let is_terminal = std::io::stderr().is_terminal();
    let code = if is_called("etcdctl") || args.next_if(|first| first == "ctl").is_some() {
        runtime::process::memory::allow_huge_pages();
        cli::ctl::main(args, std::env::vars_os(), streams)
    } else if args.peek().is_some_and(|first| first == "backup") {
        runtime::process::signals::adopt_rules_of_go();
        cli::ctl::backup(args, std::env::vars_os(), streams)
    } else {
        // Not for etcdctl: the programs that it starts would inherit both.
        runtime::process::signals::adopt_rules_of_go();
        runtime::process::rlimits::raise_open_files();
        if is_called("etcdutl") || args.next_if(|first| first == "utl").is_some() {
            cli::utl::main(args, streams, is_terminal)
        } else if args.next_if(|first| first == "bench").is_some() {
            cli::bench::main(args, streams, is_terminal)
        } else {
            cli::server(args, std::env::vars_os(), streams, serve)
        }
    };
    std::process::exit(code)
}
