//! The skips that `cargo xtask test --strict` allows.

/// Each entry is the missing thing, as the test names it, and the reason why CI may lack it. A tool that the set-up
/// installs never belongs here: its skip means that the installation failed.
const ALLOWED: [(&str, &str); 2] = [
    ("IPv6", "some hosts turn IPv6 off, also on the loopback interface"),
    ("control groups with memory, cpu and pids", "the host decides which controllers a sandbox may use"),
];

/// The reason why a test may be skipped when `missing` is not available.
pub fn allowed(missing: &str) -> Option<&'static str> {
    ALLOWED.iter().find(|(known, _)| *known == missing).map(|(_, reason)| *reason)
}
