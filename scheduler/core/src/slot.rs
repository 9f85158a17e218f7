/// A connected peer's place; never names another peer, because the generation grows with every reuse.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub(crate) struct Slot {
    pub index: u32,
    pub generation: u32,
}

impl Slot {
    /// Differs between connected peers.
    pub fn number(self) -> u64 {
        self.index.into()
    }
}
