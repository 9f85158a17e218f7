//! All integration tests in one executable, so that the fixtures are compiled once.

mod bootstrap;
mod build;
mod convert;
mod fixture;
mod formats;
mod kernel;
mod layer;
mod mount;
mod tar;
mod trees;
mod umoci;
