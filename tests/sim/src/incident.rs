//! What befalls the members of a cluster, in the words of the event scripts. One line is one incident:
//! `500 ms seed-0 dies`, `4000 ms seed-0 recovers`, `900 ms scheduler restarts`.
//!
//! The `origin` `dies` (no connection), `stops` (it stalls), `denies` (404), `fails`, `throttles` and `recovers`.

use std::fmt;
use std::str::FromStr;
use std::time::Duration;

/// How a peer is.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Condition {
    /// As it should be, after whatever was before. Who was dead has what lies on its disk.
    Well,
    /// Its process has ended, and its connections with it.
    Dead,
    /// Its process stands still (SIGSTOP); its connections stay.
    Stopped,
    /// It sends 10 kB/s.
    Dripping,
    /// It sends wrong bytes.
    Lying,
    /// It says what it has and does not answer when that is asked for.
    Withholding,
    /// It says what it has, and then that it does not have it.
    Denying,
    /// It tells the scheduler that it has all, and who asks for the table that it has nothing.
    Boasting,
    /// It hears others, and they do not hear it.
    CutOff,
    /// All that are so hear each other, and neither the scheduler nor anybody else: a network that has come apart.
    Apart,
    /// It has not joined yet.
    Absent,
    /// The origin answers 503.
    Failing,
    /// The origin serves one request in five seconds, and answers the others with 429.
    Throttling,
}

const WORDS: [(Condition, &str); 13] = [
    (Condition::Well, "recovers"),
    (Condition::Dead, "dies"),
    (Condition::Stopped, "stops"),
    (Condition::Dripping, "drips"),
    (Condition::Lying, "lies"),
    (Condition::Withholding, "withholds"),
    (Condition::Denying, "denies"),
    (Condition::Boasting, "boasts"),
    (Condition::CutOff, "is cut off"),
    (Condition::Apart, "is apart"),
    (Condition::Absent, "is absent"),
    (Condition::Failing, "fails"),
    (Condition::Throttling, "throttles"),
];

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum What {
    /// All schedulers restart.
    SchedulerRestarts,
    /// The task's scheduler dies, and with it the node that it runs on.
    SchedulerDies,
    /// A scheduler is added that takes the task over.
    SchedulerJoins,
    Becomes {
        peer: String,
        condition: Condition,
    },
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Incident {
    pub at: Duration,
    pub what: What,
}

impl Incident {
    pub fn of(at: Duration, peer: &str, condition: Condition) -> Self {
        Self { at, what: What::Becomes { peer: peer.to_owned(), condition } }
    }

    /// True when that peer begins to say what is not so.
    pub fn is_lie_of(&self, name: &str) -> bool {
        let lies = [Condition::Lying, Condition::Denying, Condition::Boasting];
        matches!(&self.what, What::Becomes { peer, condition } if peer == name && lies.contains(condition))
    }

    /// One incident a line.
    ///
    /// # Errors
    /// The first line that is none.
    pub fn script(lines: &str) -> Result<Vec<Self>, String> {
        lines.lines().map(str::trim).filter(|line| !line.is_empty()).map(str::parse).collect()
    }
}

impl FromStr for Incident {
    type Err = String;

    fn from_str(line: &str) -> Result<Self, String> {
        let parse = || {
            let (at, rest) = line.split_once(" ms ")?;
            let at = Duration::from_millis(at.parse().ok()?);
            match rest {
                "scheduler restarts" => return Some(Self { at, what: What::SchedulerRestarts }),
                "scheduler dies" => return Some(Self { at, what: What::SchedulerDies }),
                "scheduler joins" => return Some(Self { at, what: What::SchedulerJoins }),
                _ => {}
            }
            let (peer, word) = rest.split_once(' ')?;
            let (condition, _) = WORDS.iter().find(|(_, known)| *known == word)?;
            Some(Self::of(at, peer, *condition))
        };
        parse().ok_or_else(|| format!("no incident: {line:?}"))
    }
}

impl fmt::Display for Incident {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "{} ms ", self.at.as_millis())?;
        match &self.what {
            What::SchedulerRestarts => out.write_str("scheduler restarts"),
            What::SchedulerDies => out.write_str("scheduler dies"),
            What::SchedulerJoins => out.write_str("scheduler joins"),
            What::Becomes { peer, condition } => {
                let word = WORDS.iter().find(|(known, _)| known == condition).map_or("", |(_, word)| word);
                write!(out, "{peer} {word}")
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_script_reads_as_it_is_written() {
        let words = WORDS.iter().map(|(_, word)| format!("500 ms node-7 {word}"));
        for line in words.chain(["restarts", "dies", "joins"].map(|word| format!("0 ms scheduler {word}"))) {
            assert_eq!(line.parse::<Incident>().unwrap().to_string(), line);
        }
        for line in ["dies", "5 ms node-1 sings", "x ms node-1 dies", "5 ms node-1"] {
            line.parse::<Incident>().unwrap_err();
        }
    }
}
