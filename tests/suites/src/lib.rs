//! The long test suites. `cargo xtask NAME` runs a whole suite, and the end-to-end tests run a short form of it.

pub mod chaos;
pub mod histories;
pub mod inside;
pub mod matrix;
pub mod preheats;
pub mod upgrade;
