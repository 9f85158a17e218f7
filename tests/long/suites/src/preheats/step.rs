//! The steps of a history, and their generator.

use d7y_rig::dice::Dice;

/// The nodes are the peers below this number, and the seed has this number.
pub const SEED: usize = 3;
/// The node whose link is slow while it holds a request open.
pub const SLOW: usize = 2;

/// The images. All share their lowest layer, and the two versions also their second one. The large ones do not fit a node together.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum App {
    V1,
    V2,
    Large1,
    Large2,
    Large3,
}

impl App {
    pub const ALL: [Self; 5] = [Self::V1, Self::V2, Self::Large1, Self::Large2, Self::Large3];
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Step {
    Preheat(Request),
    /// The fault comes just before the request. A killed daemon starts again after the request.
    PreheatAfter(Fault, Request),
    /// The fault comes while the slow node holds the request open. The request must need every node. If the slow node has
    /// the content already, it first loses its store.
    PreheatDuring(Fault, Request),
    /// `d7y preheat rm`, if the programs have it.
    Unpreheat(App),
    /// containerd pulls an image on this node.
    Pull(usize, App),
    /// containerd removes an image from this node.
    Remove(usize, App),
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Request {
    pub apps: Vec<App>,
    pub target: Target,
    pub min_share: Option<usize>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Target {
    Default,
    AllSeeds,
    AllPeers,
    /// `--scope 50%`.
    Half,
    /// `--peers`.
    Nodes(Vec<usize>),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Fault {
    Of(Process, Fate),
    /// Files that are larger in all than its cache pass through this node.
    Fill(usize),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Process {
    Peer(usize),
    Snapshotter(usize),
    Scheduler,
    Manager,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Fate {
    Dies,
    Restarts,
    LosesState,
}

pub fn generate(seed: u64, length: usize) -> Vec<Step> {
    let (mut dice, mut pulled) = (Dice::new(seed), Vec::new());
    let mut step = || match dice.below(12) {
        0 | 1 if !pulled.is_empty() => {
            let (node, app) = pulled.swap_remove(dice.below(pulled.len() as u32) as usize);
            Step::Remove(node, app)
        }
        0..=2 => {
            let (node, app) = (node(&mut dice), *dice.pick(&App::ALL[..3]));
            pulled.retain(|other| *other != (node, app));
            pulled.push((node, app));
            Step::Pull(node, app)
        }
        3 | 4 => Step::Unpreheat(*dice.pick(&App::ALL)),
        5 | 6 => Step::PreheatAfter(fault(&mut dice), request(&mut dice)),
        7 | 8 => {
            let min_share = *dice.pick(&[None, Some(100)]);
            let request = Request { target: Target::AllPeers, min_share, ..request(&mut dice) };
            Step::PreheatDuring(fault(&mut dice), request)
        }
        _ => Step::Preheat(request(&mut dice)),
    };
    (0..length).map(|_| step()).collect()
}

fn node(dice: &mut Dice) -> usize {
    dice.below(SEED as u32) as usize
}

fn request(dice: &mut Dice) -> Request {
    let mut apps = App::ALL[*dice.pick(&[0, 0, 0, 2])..].to_vec();
    dice.shuffle(&mut apps);
    apps.truncate(*dice.pick(&[1, 1, 2, 3]));
    let target = match dice.below(8) {
        0 => Target::Default,
        1 => Target::AllSeeds,
        2 => Target::Half,
        3 => Target::Nodes(vec![node(dice)]),
        4 => Target::Nodes(vec![dice.below(SLOW as u32) as usize, SLOW]),
        _ => Target::AllPeers,
    };
    Request { apps, target, min_share: *dice.pick(&[None, None, Some(30), Some(60), Some(100)]) }
}

fn fault(dice: &mut Dice) -> Fault {
    let process = match dice.below(9) {
        0 => return Fault::Fill(dice.below(SLOW as u32) as usize),
        1 => Process::Scheduler,
        2 => Process::Manager,
        3 => Process::Peer(SEED),
        4 | 5 => Process::Snapshotter(node(dice)),
        _ => Process::Peer(node(dice)),
    };
    Fault::Of(process, *dice.pick(&[Fate::Dies, Fate::Restarts, Fate::LosesState]))
}
