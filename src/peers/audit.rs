//! The messages of an audit.

use super::needed;
use crate::base::record::Malformed;
use crate::base::{MemberId, RaftIndex};
use crate::node::audit::{
    AuditAnswer, AuditMessage, AuditQuestion, decode_revision, decode_span, encode_span,
};
use crate::wire::peer as pb;
use pb::frame::Message;

pub(super) fn encode(message: &AuditMessage) -> Message {
    match message {
        AuditMessage::Question(question) => Message::AuditQuestion(encode_question(question)),
        AuditMessage::Answer(answer) => Message::AuditAnswer(encode_answer(answer)),
        AuditMessage::Result(question, answers) => Message::AuditResult(pb::AuditResult {
            question: Some(encode_question(question)),
            answers: answers.iter().map(encode_answer).collect(),
        }),
        AuditMessage::Request(span) => Message::AuditRequest(encode_span(span)),
    }
}

pub(super) fn decode(message: Message) -> Result<AuditMessage, Malformed> {
    Ok(match message {
        Message::AuditQuestion(question) => AuditMessage::Question(decode_question(question)?),
        Message::AuditAnswer(answer) => AuditMessage::Answer(decode_answer(&answer)),
        Message::AuditResult(result) => AuditMessage::Result(
            decode_question(needed(result.question)?)?,
            result.answers.iter().map(decode_answer).collect(),
        ),
        Message::AuditRequest(span) => AuditMessage::Request(decode_span(span)?),
        _ => unreachable!("the frame holds a message of an audit"),
    })
}

fn encode_question(question: &AuditQuestion) -> pb::AuditQuestion {
    pb::AuditQuestion {
        number: question.number,
        index: question.index.0,
        revision: question.revision.0,
        span: Some(encode_span(&question.span)),
        pass: question.pass.map(|revision| revision.0),
    }
}

fn decode_question(question: pb::AuditQuestion) -> Result<AuditQuestion, Malformed> {
    Ok(AuditQuestion {
        number: question.number,
        index: RaftIndex(question.index),
        revision: decode_revision(question.revision)?,
        span: decode_span(needed(question.span)?)?,
        pass: question.pass.map(decode_revision).transpose()?,
    })
}

fn encode_answer(answer: &AuditAnswer) -> pb::AuditAnswer {
    let AuditAnswer { number, member, life, release, sums, cost_ns, copy_of } = *answer;
    let copy_of = MemberId::to_field(copy_of);
    let sums = sums.map(Vec::from).unwrap_or_default();
    pb::AuditAnswer { number, member: member.0, life, release, sums, cost_ns, copy_of }
}

/// A later release may have more sums. Those that this one knows come first.
fn decode_answer(answer: &pb::AuditAnswer) -> AuditAnswer {
    let pb::AuditAnswer { number, member, life, release, cost_ns, copy_of, .. } = *answer;
    let copy_of = MemberId::from_field(copy_of);
    let sums = answer.sums.first_chunk().copied();
    AuditAnswer { number, member: MemberId(member), life, release, sums, cost_ns, copy_of }
}
