use crate::plan::Parent;
use crate::policy::RELAYS;

/// The part of a peer in fetching what only seeds hold, and nobody waits for.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(crate) enum Turn {
    /// It shares that with all nodes that hold some of the layer.
    #[default]
    WithAll,
    /// No other is known to fetch the layer.
    Alone,
    /// It is this one of [`RELAYS`], who pass it on to all others.
    Relay(u32),
    /// Relays do it.
    Last,
}

impl Turn {
    /// By the parents as the scheduler names them. Among many, the nodes that come before the first seed say it: their number is
    /// that of the relay, and whoever has all of them before the seed is none.
    pub fn of(named: &[Parent]) -> Self {
        let nodes = named.iter().filter(|parent| !parent.seed).count();
        let before = named.iter().position(|parent| parent.seed).unwrap_or(nodes);
        match (nodes, before) {
            (0, _) => Self::Alone,
            (1..RELAYS, _) => Self::WithAll,
            (_, 0..RELAYS) => Self::Relay(before as u32),
            _ => Self::Last,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_place_of_the_seed_among_the_parents_says_whose_turn_it_is() {
        let parent = |seed| Parent { address: "a:1".into(), seed };
        for (before, behind, turn) in [
            (0, 0, Turn::Alone),
            (0, 3, Turn::WithAll),
            (RELAYS - 1, 0, Turn::WithAll),
            (0, RELAYS, Turn::Relay(0)),
            (4, RELAYS - 4, Turn::Relay(4)),
            (RELAYS, 0, Turn::Last),
        ] {
            let mut named = vec![parent(false); before];
            named.push(parent(true));
            named.extend(vec![parent(false); behind]);
            assert_eq!(Turn::of(&named), turn, "{before} before the seed, {behind} behind it");
        }
        assert_eq!(Turn::of(&vec![parent(false); RELAYS]), Turn::Last, "no seed is known");
    }
}
