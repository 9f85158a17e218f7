//! The rules that a history runs: today's, and those of 0.3.0, which show that the histories can find faults.

use std::time::Duration;

use d7y_volume::Failure;
use tonic::Code;

use crate::volumes::converge::{Converger, FAILURE_CODE, Facts, Mount, Notice, Problem, Step, Wanted};

pub trait Rules: Default {
    /// The CSIDriver's `requiresRepublish`.
    const REPUBLISHES: bool;
    const CODE: Code;

    /// A check has no request.
    fn begin(&mut self, wanted: Option<Result<Wanted, String>>, now: Duration);
    fn next(&mut self, facts: &Facts, now: Duration) -> Step;
    fn note_mount(&mut self, result: Result<(), Failure>, facts: &Facts, now: Duration);
    fn converger(&mut self) -> Option<&mut Converger>;

    fn notices(&mut self) -> Vec<Notice> {
        self.converger().map(Converger::take_notices).unwrap_or_default()
    }
}

impl Rules for Converger {
    const REPUBLISHES: bool = true;
    const CODE: Code = FAILURE_CODE;

    fn begin(&mut self, wanted: Option<Result<Wanted, String>>, now: Duration) {
        match wanted {
            Some(wanted) => self.begin_call(wanted, now),
            None => self.begin_check(),
        }
    }

    fn next(&mut self, facts: &Facts, now: Duration) -> Step {
        self.next(facts, now)
    }

    fn note_mount(&mut self, result: Result<(), Failure>, facts: &Facts, now: Duration) {
        self.note_mount(result, facts, now);
    }

    fn converger(&mut self) -> Option<&mut Converger> {
        Some(self)
    }
}

/// It acts only in a call, keeps any mount that answers, and remembers no version.
#[derive(Default)]
pub struct Released {
    is_call: bool,
    failure: Option<Failure>,
}

impl Rules for Released {
    const REPUBLISHES: bool = false;
    const CODE: Code = Code::FailedPrecondition;

    fn begin(&mut self, wanted: Option<Result<Wanted, String>>, _: Duration) {
        *self = Self { is_call: wanted.is_some(), failure: None };
    }

    fn next(&mut self, facts: &Facts, _: Duration) -> Step {
        match (&self.failure, &facts.mount) {
            _ if !self.is_call => Step::Done(Ok(())),
            (Some(failure), Mount::Absent) => Step::Done(Err(Problem::Mount(failure.clone()))),
            (Some(_), _) => Step::Remove,
            (None, Mount::Absent | Mount::Dead) => Step::Mount,
            (None, _) if facts.is_published => Step::Done(Ok(())),
            (None, _) => Step::Publish,
        }
    }

    fn note_mount(&mut self, result: Result<(), Failure>, _: &Facts, _: Duration) {
        self.failure = result.err();
    }

    fn converger(&mut self) -> Option<&mut Converger> {
        None
    }
}
