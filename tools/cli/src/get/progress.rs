//! Shows a bar and a final line for each file, and the same for all files of a command together.

use std::fmt::{Arguments, Display};
use std::path::Path;
use std::sync::LazyLock;
use std::time::{Duration, Instant};

use d7y_command::table::{amount, counted};
use d7y_proto::digest_from_wire;
use d7y_proto::local::FileProgress;
use d7y_types::Sha256Digest;
use indicatif::{HumanDuration, MultiProgress, ProgressBar, ProgressStyle};
use parking_lot::Mutex;

use super::output::Target;
use crate::source::found::Found;

const DRAW_EVERY: Duration = Duration::from_millis(100);
const TEMPLATE: &str =
    "{prefix} [{bar:24}] {decimal_bytes}/{decimal_total_bytes} {decimal_bytes_per_sec} {eta} left";

static BARS: LazyLock<MultiProgress> = LazyLock::new(MultiProgress::new);

pub struct Progress {
    is_hidden: bool,
    /// Hidden for a single file.
    total: ProgressBar,
    tally: Mutex<Tally>,
    began: Instant,
}

/// The way in which a file became complete, with its length.
#[derive(Clone, Copy)]
pub enum Outcome {
    Written(u64),
    Skipped(u64),
}

#[derive(Default)]
struct Tally {
    files: usize,
    done_files: usize,
    skipped_files: usize,
    done_bytes: u64,
    /// The listed lengths of the files that are not done, and the number of those that have none.
    listed_bytes: u64,
    unlisted_files: u64,
    /// Each with its listed length.
    running: Vec<(ProgressBar, Option<u64>)>,
}

impl Progress {
    pub fn new(is_hidden: bool) -> Self {
        let is_hidden = is_hidden || BARS.is_hidden();
        Self { is_hidden, total: hidden_bar(), tally: Mutex::default(), began: Instant::now() }
    }

    /// Shows the total of `files` while `download` runs.
    pub async fn with_total<T>(&self, files: &[Found], download: impl Future<Output = T>) -> T {
        *self.tally.lock() = Tally::new(files);
        let drawing = async {
            BARS.add(self.total.clone());
            loop {
                self.draw();
                tokio::time::sleep(DRAW_EVERY).await;
            }
        };
        let done = tokio::select! {
            biased;
            never = drawing, if !self.is_hidden => never,
            done = download => done,
        };
        self.total.finish_and_clear();
        done
    }

    /// The bar of one file. Its prefix is the file's name in messages.
    pub fn begin(&self, listed_bytes: Option<u64>, name: &str) -> ProgressBar {
        if self.is_hidden {
            return ProgressBar::hidden().with_prefix(name.to_owned());
        }
        let bar = BARS.insert_from_back(1, hidden_bar()).with_prefix(name.to_owned());
        self.tally.lock().running.push((bar.clone(), listed_bytes));
        bar
    }

    /// A file that failed has no outcome.
    pub fn end(&self, file: &Found, bar: &ProgressBar, outcome: Option<Outcome>) {
        // `finish_and_clear` also marks the bar for removal from the tally.
        bar.finish_and_clear();
        BARS.remove(bar);
        self.tally.lock().end(file, outcome);
    }

    /// Moves a bar over bytes that were on the disk already, so that they count for no rate.
    pub fn skip_to(&self, bar: &ProgressBar, position: u64) {
        bar.set_position(position);
        self.draw();
        for bar in [bar, &self.total] {
            bar.tick();
            bar.reset_eta();
        }
    }

    pub fn note_skipped(&self, lengths: &[u64]) {
        let (files, done_bytes) = (lengths.len(), lengths.iter().sum());
        *self.tally.lock() =
            Tally { done_files: files, skipped_files: files, done_bytes, ..Tally::default() };
    }

    pub fn say_summary(&self, directory: &Path) {
        let Tally { done_files, done_bytes, skipped_files, .. } = *self.tally.lock();
        let (files, bytes) = (counted(done_files, "file"), amount(done_bytes));
        let skipped =
            if skipped_files > 0 { format!(", {skipped_files} already complete") } else { String::new() };
        let took = HumanDuration(self.began.elapsed());
        eprintln!("Done: {files} ({bytes}) in {}{skipped}, after {took}", directory.display());
    }

    fn draw(&self) {
        let tally = self.tally.lock();
        let (position, length) = tally.bytes();
        self.total.update(|state| {
            state.set_len(length);
            state.set_pos(position);
        });
        self.total.set_prefix(format!("{}/{} files", tally.done_files, tally.files));
    }
}

impl Tally {
    fn new(files: &[Found]) -> Self {
        let lengths = files.iter().filter_map(|file| file.version.bytes);
        Self {
            files: files.len(),
            unlisted_files: (files.len() - lengths.clone().count()) as u64,
            listed_bytes: lengths.fold(0, u64::saturating_add),
            ..Self::default()
        }
    }

    fn end(&mut self, file: &Found, outcome: Option<Outcome>) {
        self.running.retain(|(bar, _)| !bar.is_finished());
        let Some(Outcome::Written(bytes) | Outcome::Skipped(bytes)) = outcome else { return };
        self.done_files += 1;
        self.done_bytes += bytes;
        self.skipped_files += usize::from(matches!(outcome, Some(Outcome::Skipped(_))));
        match file.version.bytes {
            Some(listed) => self.listed_bytes = self.listed_bytes.saturating_sub(listed),
            None => self.unlisted_files = self.unlisted_files.saturating_sub(1),
        }
    }

    /// The bytes so far, and in all. A file whose length is still unknown counts as an average one.
    fn bytes(&self) -> (u64, u64) {
        let positions = self.running.iter().map(|(bar, _)| bar.position());
        let unlisted = self.running.iter().filter(|(_, listed)| listed.is_none());
        let learned = unlisted.filter_map(|(bar, _)| Some(bar.length()?.max(bar.position())));
        let unknown = self.unlisted_files.saturating_sub(learned.clone().count() as u64);
        let known = learned.chain([self.listed_bytes]).fold(self.done_bytes, u64::saturating_add);
        let average = known.checked_div(self.files as u64 - unknown).unwrap_or_default();
        let length = known.saturating_add(average.saturating_mul(unknown));
        (positions.fold(self.done_bytes, u64::saturating_add), length)
    }
}

fn hidden_bar() -> ProgressBar {
    let style = ProgressStyle::with_template(TEMPLATE).expect("the template is a valid constant");
    ProgressBar::hidden().with_style(style.progress_chars("=> "))
}

/// Prints a line above the bars.
pub fn print(line: Arguments<'_>) {
    // Standard error has no buffer: each part of a format would be a write.
    let line = format!("{line}\n");
    BARS.suspend(|| eprint!("{line}"));
}

pub fn notice(text: impl Display) {
    print(format_args!("d7y: {text}"));
}

/// Prints the line for a file from the peer.
pub fn say_sources(target: &Target, bar: &ProgressBar, progress: &FileProgress) {
    if progress.stale {
        notice("the origin cannot be reached; using the last known version");
    }
    let of =
        [(progress.origin_bytes, "origin"), (progress.seed_bytes, "seeds"), (progress.node_bytes, "nodes")];
    // The peer's figures include earlier downloads of a file that it has evicted since.
    let of = of.map(|(bytes, by)| (bytes.min(progress.bytes_total), by));
    let given = of.into_iter().filter(|(bytes, _)| *bytes > 0);
    let given: Vec<_> = given.map(|(bytes, by)| format!("{} from {by}", amount(bytes))).collect();
    let given = if given.is_empty() { "already cached".to_owned() } else { given.join(", ") };
    say_file(target, bar, progress.bytes_total, &given, digest_from_wire(&progress.digest).ok());
}

pub fn say_file(target: &Target, bar: &ProgressBar, bytes: u64, how: &str, digest: Option<Sha256Digest>) {
    let Some(name) = target.name() else { return };
    let digest = digest.map(|digest| format!(", {digest}")).unwrap_or_default();
    print(format_args!("{name}: {} in {}, {how}{digest}", amount(bytes), HumanDuration(bar.elapsed())));
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn total_counts_done_running_and_waiting_files() {
        for (lengths, expected) in [([Some(10), Some(30), Some(5)], 45), ([None; 3], 60)] {
            let mut files = vec![Found::new(String::new(), "a".into()); 3];
            files.iter_mut().zip(lengths).for_each(|(file, bytes)| file.version.bytes = bytes);
            let (mut tally, bar) = (Tally::new(&files), ProgressBar::hidden().with_position(7));
            bar.set_length(30);
            tally.running.push((bar, lengths[1]));
            tally.end(&files[0], None);
            tally.end(&files[0], Some(Outcome::Skipped(10)));
            assert_eq!(tally.bytes(), (17, expected));
        }
    }
}
