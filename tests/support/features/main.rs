//! An empty package that makes `cargo test -p PACKAGE` reuse the build of the whole workspace.
//!
//! Cargo enables only the features that the selected packages ask for, so each selection compiles most dependencies
//! again. `cargo xtask test PACKAGE` also selects this package, which asks for all of them. It has no library and no tests,
//! so cargo does not compile it or anything that only it depends on.

fn main() {}
