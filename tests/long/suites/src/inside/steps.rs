//! The steps of a round, their text form, and their random choice.

use std::fmt;
use std::str::FromStr;

use anyhow::{Context, Result};
use clap::ValueEnum;

use super::ledger::Ledger;
use d7y_rig::dice::Dice;

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Step {
    /// A user's ID, and a call of the probe with its arguments.
    Call(u32, Vec<String>),
    Event(Event),
}

/// Something that happens outside the containers.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum Event {
    /// The kernel reclaims the containers' memory, with their dentries and inodes.
    Reclaim,
    /// The containers stop and start again.
    Restart,
    /// New containers replace them.
    Recreate,
    /// The snapshotter is killed and started again.
    Snapshotter,
    /// The rest of the image is downloaded.
    Fetch,
    /// containerd's copier fills a volume from `/data`, which is then at `/mnt/volume`.
    Volume,
    /// Docker copies `/data` to `/mnt/docker-cp`, and exports it to `/mnt/docker-export`.
    Docker,
}

impl fmt::Display for Step {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Call(user, words) => write!(f, "{user} {}", words.join(" ")),
            Self::Event(event) => write!(f, "{}", format!("{event:?}").to_lowercase()),
        }
    }
}

impl FromStr for Step {
    type Err = anyhow::Error;

    fn from_str(text: &str) -> Result<Self> {
        let event = <Event as ValueEnum>::from_str(text.trim(), false).ok().map(Self::Event);
        let call = || {
            let (user, words) = text.trim().split_once(' ')?;
            Some(Self::Call(user.parse().ok()?, words.split_whitespace().map(str::to_owned).collect()))
        };
        event.or_else(call).with_context(|| format!("{text:?} is neither an event nor UID CALL ARGUMENTS"))
    }
}

/// The paths of this many steps are preferred, so that calls meet the effects of earlier ones.
const RECENT_STEPS: usize = 6;

/// Chooses an event, or fills in one of the probe's templates.
pub fn choose(dice: &mut Dice, templates: &[String], ledger: &Ledger, history: &[Step]) -> Step {
    match dice.below(600) {
        0 => return Step::Event(Event::Snapshotter),
        1..3 => return Step::Event(Event::Restart),
        3..9 => return Step::Event(Event::Reclaim),
        9..17 => return Step::Call(0, vec!["walk".into(), "/data".into()]),
        _ => {}
    }
    let recent = history.iter().rev().take(RECENT_STEPS).flat_map(|step| match step {
        Step::Call(_, words) => words.as_slice(),
        Step::Event(_) => &[],
    });
    let recent: Vec<_> = recent.map(String::as_str).collect();
    let path = |dice: &mut Dice, kind| {
        let all = ledger.paths(kind);
        let again: Vec<_> = all.iter().copied().filter(|path| recent.contains(path)).collect();
        let paths = if again.is_empty() || dice.below(2) == 0 { all } else { again };
        if paths.is_empty() { "/data/none" } else { *dice.pick(&paths) }.to_owned()
    };
    let user = *dice.pick(&[0, 0, 0, 1000, 1000, 2000]);
    let words = dice.pick(templates).split_whitespace().map(|word| {
        match *dice.pick(&word.split('|').collect::<Vec<_>>()) {
            "PATH" => path(dice, None),
            "FILE" => path(dice, Some('-')),
            "DIR" => path(dice, Some('d')),
            "NEW" => format!("{}/{}{}", path(dice, Some('d')), dice.pick(&["d", "f", "n"]), dice.below(8)),
            word => word.to_owned(),
        }
    });
    Step::Call(user, words.collect())
}
