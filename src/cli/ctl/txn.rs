//! `txn`: a transaction, read line by line.

use std::io::BufRead;

use super::args::CtlInvocation;
use super::kv::{self, lease_id};
use super::{Ctl, CtlCommand, CtlError, quote};
use crate::console::flag::flag;
use crate::wire::client::message::path;
use crate::wire::etcdserverpb as pb;
use pb::compare::{CompareResult, CompareTarget, TargetUnion};
use pb::request_op::Request;

pub(super) const COMMAND: CtlCommand = CtlCommand {
    name: "txn",
    words: "",
    about: "Reads a transaction from standard input and executes it. Three lists, each ended by an \
            empty line: comparisons such as mod(\"key\") > \"0\", of create, mod, version, value \
            or lease, with =, !=, < or >; the commands if all are true; the commands if not. The \
            commands are get, put and del.",
    flags: &[flag("interactive", "false", "prompt for each part")],
    run: txn,
};

/// Input that makes no sense.
const INVALID: i32 = 3;

fn txn(ctl: &mut Ctl<'_>) -> Result<(), CtlError> {
    let [] = ctl.args.expect::<0>("txn command does not accept argument")?;
    let mut input = std::io::stdin().lock();
    let mut list = |ctl: &mut Ctl<'_>, prompt: &str| {
        if ctl.args.is_on("interactive") {
            ctl.say(format!("{prompt}:\n"))?;
        }
        lines(&mut input)
    };
    let compare = list(ctl, "compares")?;
    let compare = compare.iter().map(|line| read_compare(line)).collect::<Result<_, _>>()?;
    let mut requests = |ctl: &mut Ctl<'_>, prompt: &str| {
        list(ctl, prompt)?.iter().map(|line| read_request(line)).collect::<Result<Vec<_>, _>>()
    };
    let success = requests(ctl, "success requests (get, put, del)")?;
    let failure = requests(ctl, "failure requests (get, put, del)")?;
    let request = pb::TxnRequest { compare, success, failure };
    let answer: pb::TxnResponse = ctl.connect()?.ask(path::TXN, &request)?;
    let format = ctl.format;
    ctl.show(&answer, |out| format.txn(out, &answer))
}

/// Lines up to an empty one. One that is cut may be the half of a list, so nothing is done then.
fn lines(input: &mut impl BufRead) -> Result<Vec<Vec<u8>>, CtlError> {
    let mut lines = Vec::new();
    loop {
        let mut line = Vec::new();
        let read = input.read_until(b'\n', &mut line);
        read.map_err(|error| CtlError::new(INVALID, error.to_string()))?;
        if line.pop() != Some(b'\n') {
            let text = "EOF: an empty line ends each of the three lists of a transaction";
            return Err(CtlError::new(INVALID, text));
        }
        match line.trim_ascii() {
            [] => return Ok(lines),
            line => lines.push(line.to_vec()),
        }
    }
}

fn invalid(what: &str, line: &[u8]) -> CtlError {
    CtlError::new(INVALID, format!("{what}: {}", String::from_utf8_lossy(line)))
}

/// Reads `mod("key") > "0"`.
fn read_compare(line: &[u8]) -> Result<pb::Compare, CtlError> {
    let open = line.iter().position(|byte| *byte == b'(');
    let split = open.and_then(|open| {
        let (key, rest) = quote::unquoted(&line[open + 1..])?;
        let rest = rest.strip_prefix(b")")?;
        let quote = rest.iter().position(|byte| *byte == b'"')?;
        let (value, tail) = quote::unquoted(&rest[quote..])?;
        tail.is_empty().then_some((&line[..open], key, rest[..quote].trim_ascii(), value))
    });
    let malformed = || invalid("malformed comparison", line);
    let (target, key, operator, value) = split.ok_or_else(malformed)?;
    let result = match operator {
        b"=" => CompareResult::Equal,
        b"!=" => CompareResult::NotEqual,
        b">" => CompareResult::Greater,
        b"<" => CompareResult::Less,
        _ => return Err(malformed()),
    };
    let number = || {
        let text = std::str::from_utf8(&value).ok();
        let number = text.and_then(|text| text.parse::<i64>().ok());
        number.ok_or_else(|| invalid("invalid txn compare request", line))
    };
    let (target, union) = match target {
        b"ver" | b"version" => (CompareTarget::Version, TargetUnion::Version(number()?)),
        b"c" | b"create" => (CompareTarget::Create, TargetUnion::CreateRevision(number()?)),
        b"m" | b"mod" => (CompareTarget::Mod, TargetUnion::ModRevision(number()?)),
        b"val" | b"value" => (CompareTarget::Value, TargetUnion::Value(value.into())),
        b"lease" => {
            let id = lease_id(&String::from_utf8_lossy(&value))?;
            (CompareTarget::Lease, TargetUnion::Lease(id))
        }
        _ => return Err(malformed()),
    };
    Ok(pb::Compare {
        result: result.into(),
        target: target.into(),
        key: key.into(),
        target_union: Some(union),
        ..Default::default()
    })
}

/// Reads `put key value` or another of the commands that a transaction takes.
fn read_request(line: &[u8]) -> Result<pb::RequestOp, CtlError> {
    let wrong = || invalid("invalid txn request", line);
    let words = quote::words(line).ok_or_else(wrong)?;
    let is_taken = |command: &&CtlCommand| ["get", "put", "del"].contains(&command.name);
    let taken: Vec<&'static CtlCommand> = kv::COMMANDS.iter().filter(is_taken).collect();
    let Ok(CtlInvocation::Run(args)) = CtlInvocation::parse(&taken, words) else {
        return Err(wrong());
    };
    let request = match args.command.name {
        "get" => Request::RequestRange(kv::range_request(&args)?),
        "put" => Request::RequestPut(kv::put_request(&args, || None)?),
        _ => Request::RequestDeleteRange(kv::delete_request(&args)?),
    };
    Ok(pb::RequestOp { request: Some(request) })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn comparisons_are_read() {
        let compare =
            |result: CompareResult, target: CompareTarget, key: &str, union| pb::Compare {
                result: result.into(),
                target: target.into(),
                key: key.to_owned().into(),
                target_union: Some(union),
                ..Default::default()
            };
        use {CompareResult as R, CompareTarget as T, TargetUnion as U};
        let cases = [
            (r#"mod("a") > "7""#, compare(R::Greater, T::Mod, "a", U::ModRevision(7))),
            (r#"c("a b")  =  "0""#, compare(R::Equal, T::Create, "a b", U::CreateRevision(0))),
            (r#"ver("\x61") < "1""#, compare(R::Less, T::Version, "a", U::Version(1))),
            (r#"val("a") != "x\"y""#, compare(R::NotEqual, T::Value, "a", U::Value("x\"y".into()))),
            (r#"lease("a") = "1f""#, compare(R::Equal, T::Lease, "a", U::Lease(31))),
        ];
        for (line, expect) in cases {
            assert_eq!(read_compare(line.as_bytes()), Ok(expect), "{line}");
        }
        for line in [
            "",
            "mod",
            "mod(a) > \"0\"",
            "mod(\"a\") > 0",
            "mod(\"a\") ? \"0\"",
            "mod(\"a\") > \"x\"",
            "size(\"a\") > \"0\"",
            "mod(\"a\") > \"0\" x",
        ] {
            assert_eq!(read_compare(line.as_bytes()).expect_err(line).code, INVALID);
        }
    }

    #[test]
    fn requests_are_the_commands() {
        let read = |line: &str| read_request(line.as_bytes()).map(|op| op.request.expect("one"));
        let put = pb::PutRequest { key: "a".into(), value: "b c".into(), ..Default::default() };
        assert_eq!(read("put a 'b c'"), Ok(Request::RequestPut(put)));
        let delete =
            pb::DeleteRangeRequest { key: "a".into(), range_end: "b".into(), prev_kv: true };
        assert_eq!(read("del --prefix a --prev-kv"), Ok(Request::RequestDeleteRange(delete)));
        assert!(
            matches!(read("get a --limit=3"), Ok(Request::RequestRange(range)) if range.limit == 3)
        );
        for line in ["put a", "get", "watch a", "get --nosuch a", "put \"\\q\" a"] {
            assert!(read(line).is_err(), "{line}");
        }
    }

    #[test]
    fn lists_end_with_an_empty_line() {
        let mut input = &b"one\n  two \n\nthree\n"[..];
        assert_eq!(lines(&mut input), Ok(vec![b"one".to_vec(), b"two".to_vec()]));
        assert_eq!(lines(&mut input).expect_err("cut").code, INVALID);
    }
}
