//! The repositories whose containers were denied a start. The kubelet is told once that an image of theirs is not here: so it pulls, and
//! brings the login of today.

use std::collections::VecDeque;

use d7y_types::registry_host;
use parking_lot::Mutex;

use crate::resolve::split_reference;

/// Of more, the oldest are forgotten until their next start is denied.
const MAX_DENIED: usize = 256;
const DOCKER_HUB: &str = "docker.io";

#[derive(Debug, Default)]
pub struct Denied(Mutex<VecDeque<String>>);

impl Denied {
    /// By `registry/repository`.
    pub fn add(&self, repository: &str) {
        self.take(repository);
        let mut denied = self.0.lock();
        denied.extend(normal(repository));
        let too_many = denied.len().saturating_sub(MAX_DENIED);
        denied.drain(..too_many);
    }

    /// True once after each denial, for an image as a pod names it.
    pub fn take(&self, image: &str) -> bool {
        let (wanted, mut denied) = (normal(image), self.0.lock());
        let at = denied.iter().position(|denied| Some(denied) == wanted.as_ref());
        at.and_then(|at| denied.remove(at)).is_some()
    }
}

/// Without port, tag and digest. A pod may leave out Docker Hub and its `library`.
fn normal(image: &str) -> Option<String> {
    let at_hub = format!("{DOCKER_HUB}/{image}");
    let (registry, repository) = split_reference(image).or_else(|| split_reference(&at_hub))?;
    let library = if registry == DOCKER_HUB && !repository.contains('/') { "library/" } else { "" };
    Some(format!("{}/{library}{repository}", registry_host(registry)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_repository_is_known_once_by_each_of_its_names_and_by_no_other() {
        for (repository, asked, expected) in [
            ("r.example/team/app", "r.example:5000/team/app", true),
            ("r.example:5000/team/app", "r.example:5000/team/app:2@sha256:02", true),
            ("r.example/team/app", "team/app:1", false),
            ("r.example/team/app", "r.example/team/other:1", false),
            ("docker.io/team/app", "team/app:2", true),
            ("docker.io/team/app", "app", false),
            ("docker.io/library/app", "docker.io/app", true),
            ("docker.io/library/app", "sha256:01", false),
        ] {
            let denied = Denied::default();
            denied.add(repository);
            denied.add(repository);
            assert_eq!([denied.take(asked), denied.take(asked)], [expected, false], "{repository}, {asked}");
        }
    }
}
