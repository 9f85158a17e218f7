//! The check that all sections of the configuration use.

use d7y_chassis::config::Fault;

pub(super) fn fault_if(is_wrong: bool, key: &str, problem: &str) -> Option<Fault> {
    is_wrong.then(|| Fault::new(key, problem))
}
