//! The decisions of a preheat, without I/O or a clock.
