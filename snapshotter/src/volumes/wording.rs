//! The texts of a pod's Events: what has failed, the cause, and what the pod's author can do.

use bytesize::ByteSize;
use d7y_volume::{Failure, Reason};

use super::confine::memory_limits;
use super::converge::{CHECK_EVERY, Notice, Problem};

/// A source and an error fit into an Event together.
pub const MAX_SOURCE_CHARS: usize = 256;
const MAX_ERROR_CHARS: usize = 700;

/// The volume that a text is about.
#[derive(Clone, Copy)]
pub struct Subject<'a> {
    pub source: &'a str,
    pub lacks_credentials: bool,
    /// The pod has had a version of the source.
    pub is_pinned: bool,
}

impl Subject<'_> {
    /// The message of a failed call. Some kubelets use it as a format, and others do not, so it has no percent sign.
    pub fn refusal(self, problem: &Problem) -> String {
        let (source, text) = (self.source, self.problem(problem));
        let message = match problem {
            Problem::Invalid(_) => text,
            Problem::Download(_) | Problem::Incomplete { .. } => {
                format!("waiting for all of {source}: {text}")
            }
            _ => format!("{source}: {text}"),
        };
        message.replace(" %", " percent").replace('%', "％")
    }

    /// The Event's reason and message.
    pub fn notice(self, notice: &Notice) -> (&'static str, String) {
        let (reason, text) = match notice {
            Notice::Revision(revision) => ("VolumeMounted", format!("the pod keeps {} for as long as it exists", named(revision))),
            Notice::Waiting(problem) => ("WaitingForVolume", format!("the pod waits, because {}", self.problem(problem))),
            Notice::Failing(problem) => ("VolumeFailing", self.problem(problem)),
            Notice::Slow(waited) => (
                "SlowVolume",
                format!(
                    "reads waited for its download ({} s in the last {} s, summed over parallel reads), and the pod's probes count \
                     that time. To download it before the start, set the attribute complete",
                    waited.as_secs(),
                    CHECK_EVERY.as_secs()
                ),
            ),
            Notice::Replaced => (
                "VolumeReplaced",
                "its mount has failed, and was replaced. A container that was running gets the new one when it restarts".to_owned(),
            ),
        };
        (reason, format!("The volume {}: {text}.", self.source))
    }

    fn problem(self, problem: &Problem) -> String {
        let amount = |bytes: &u64| ByteSize(*bytes).display().si();
        let text = match problem {
            Problem::Invalid(text) => text.clone(),
            Problem::Mount(failure) => self.failure(failure),
            Problem::Download(failure) => {
                format!("the download fails, and is repeated: {}", self.failure(failure))
            }
            Problem::Dead => format!(
                "its mount has ended, and will be replaced; it may have run out of memory: {}",
                memory_limits()
            ),
            Problem::Silent => "its mount does not answer".to_owned(),
            Problem::Incomplete { present_bytes, bytes } => {
                format!("only {} of {} is downloaded", amount(present_bytes), amount(bytes))
            }
            Problem::TooSlowForProbes { missing_bytes } => {
                format!(
                    "the download of the remaining {} would take longer than the pod's probes allow",
                    amount(missing_bytes)
                )
            }
        };
        shortened(&text, MAX_ERROR_CHARS)
    }

    fn failure(self, Failure { reason, cause }: &Failure) -> String {
        let advice = match reason {
            Reason::Denied if self.source.starts_with("oci://") => {
                "check the name; the artifact must be public"
            }
            Reason::Denied if self.lacks_credentials => {
                "check the name; a private or gated source needs credentials, and the volume has no nodePublishSecretRef"
            }
            Reason::Denied => {
                "check the Secret or the role, then check the name; a corrected Secret is used within minutes"
            }
            Reason::NotFound if self.is_pinned => {
                "check the name, the revision and the path; if the pod's own commit was deleted, recreate the pod"
            }
            Reason::NotFound if self.source.starts_with("oci://") => "check the name and the tag",
            Reason::NotFound => "check the name, the revision and the path, and end a directory with /",
            Reason::RateLimited => {
                "the origin's rate limit is used up, and the mount is tried again; a token may raise the limit"
            }
            Reason::TimedOut => "check that the node reaches the origin",
            Reason::Endpoint => "check the attribute endpoint",
            Reason::Store => "check the attributes endpoint and region, and the Secret or the role",
            Reason::Selection => "check the attributes include and exclude",
            Reason::Unversioned => "copy the files to an origin that states their lengths and ETags",
            Reason::Changed => {
                "a pod keeps one version of its files, so restore them at the origin, or recreate the pod"
            }
            Reason::Killed => &memory_limits(),
            Reason::Other => return cause.clone(),
        };
        format!("{cause}{} {advice}", if *reason == Reason::Killed { ":" } else { ";" })
    }
}

/// Such as "commit 0a1b…".
pub fn named(revision: &str) -> String {
    format!("{} {revision}", if revision.contains(':') { "digest" } else { "commit" })
}

/// Leaves out the middle of a long text, because an error ends with its cause or its advice.
pub fn shortened(text: &str, max_chars: usize) -> String {
    let (chars, half) = (text.chars().count(), (max_chars - 1) / 2);
    if chars <= max_chars {
        return text.to_owned();
    }
    text.chars().take(half).chain(['…']).chain(text.chars().skip(chars - half)).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn advice_for_a_missing_source_fits_the_pod() {
        for (source, is_pinned, end) in [
            ("hf://org/m/sub", false, "the path, and end a directory with /"),
            ("hf://org/m/sub/", true, "commit was deleted, recreate the pod"),
            ("oci://host/m:1", false, "404; check the name and the tag"),
        ] {
            let subject = Subject { source, lacks_credentials: true, is_pinned };
            let text = subject.refusal(&Problem::Mount(Failure::new(Reason::NotFound, "404")));
            assert!(text.ends_with(end), "{text}");
        }
    }

    #[test]
    fn refusals_have_nothing_that_the_kubelet_would_take_for_a_format() {
        let subject =
            Subject { source: "hf://org/m@refs%2Fpr%2F1", lacks_credentials: true, is_pinned: false };
        for problem in [
            Problem::Incomplete { present_bytes: 1, bytes: 4 },
            Problem::Mount(Failure::new(Reason::Killed, "%s")),
        ] {
            assert!(!subject.refusal(&problem).contains('%'), "{problem:?}");
        }
    }
}
