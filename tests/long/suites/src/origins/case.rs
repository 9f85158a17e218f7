//! The content and the origin's behaviour that a seed draws.

use std::fmt;
use std::time::Duration;

use clap::ValueEnum;
use d7y_rig::dice::Dice;

pub const MIB: u64 = 1 << 20;
/// The number of blobs that containerd requests at once by default.
pub const PLAIN_AT_ONCE: usize = 3;
/// A case that would take a plain client longer, or has more content, is drawn again. That keeps each case short.
const MOST_SECONDS: f64 = 45.0;
const MOST_BYTES: u64 = 600 * MIB;

#[derive(Clone, Debug, PartialEq)]
pub struct Case {
    pub kind: Kind,
    /// The bytes of each layer above the shell's, or of the one file.
    pub sizes: Vec<u64>,
    /// The bytes per second of each response.
    pub rate: u64,
    pub route: Route,
    pub workers: Option<Workers>,
    pub quota: Option<Quota>,
    /// The wait before the head of each response with bytes of a layer or file.
    pub delay: Option<Duration>,
    pub stall: Option<Stall>,
    pub scanner: Option<Scanner>,
    pub behaviour: Option<Behaviour>,
    /// The time after which the client cancels its first attempt.
    pub cancel_after: Option<Duration>,
}

/// The subject of a short case. Such a case has no other limits or waits, so that its outcome does not depend on a race.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum Behaviour {
    /// The top layer gets 404. After one pull, the tag is pushed again with a new top layer
    Lost,
    /// One connection goes silent within a blob. The client cancels and retries
    Silent,
    /// The origin redirects to an ordinary server, which fetches the whole blob upstream for each request
    Redirect,
    /// The top layer has no bytes. After one pull, the tag is pushed again with a new top layer
    Emptied,
    /// The top layer or the file gets 404 until the first attempt has ended
    Late,
    /// A small image starts while the layers of another image of its repository trickle
    TwoImages,
    /// The client cancels a healthy download and retries
    Cancel,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    Image,
    File,
}

/// The way from the content to the client.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Route {
    Direct,
    /// A real nginx is the registry's reverse proxy.
    Nginx,
    /// The same, with an empty cache.
    NginxCache,
    /// The registry ignores `Range`, and fetches the whole blob for each request, as a pull-through cache does at first.
    ColdCache,
    /// The registry redirects to a signed URL. Storage on another host also sends `x-amz-request-id`.
    Redirect {
        life: Duration,
        is_own_host: bool,
    },
    /// The registry redirects to a plain URL. That server accepts ranges, but fetches the whole blob for each request.
    RedirectToCache {
        is_own_host: bool,
    },
    /// The file's URL is that of a public bucket.
    Bucket,
}

/// The number of requests that the registry serves at once.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Workers {
    pub count: usize,
    /// The status for further requests. Without one, they wait in a queue, as with HAProxy's `maxconn`.
    pub refusal: Option<u16>,
}

/// The registry answers further requests with 429.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Quota {
    pub per_minute: usize,
    pub has_retry_after: bool,
}

/// Each response is silent for a time when it reaches one place in its blob.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Stall {
    pub percent: u64,
    pub time: Duration,
}

/// A virus scanner fetches each large response as a whole. Until it has scanned that, it passes on only a trickle.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Scanner {
    pub time: Duration,
    /// The time between two parts of the trickle.
    pub pause: Duration,
}

impl Case {
    /// Every third seed mixes limits and waits. The others take the behaviours in turn, so that a short run has them all.
    pub fn draw(seed: u64) -> Self {
        if !seed.is_multiple_of(3) {
            let all = Behaviour::value_variants();
            return Self::draw_with(all[(seed % all.len() as u64) as usize], &mut Dice::new(seed));
        }
        let mut dice = Dice::new(seed / 3);
        loop {
            let case = Self::draw_any(&mut dice);
            if case.sizes.iter().sum::<u64>() <= MOST_BYTES && case.plain_seconds() <= MOST_SECONDS {
                return case;
            }
        }
    }

    /// An estimate of the time for which a plain client waits for the origin.
    pub fn plain_seconds(&self) -> f64 {
        let waits = [self.delay, self.stall.map(|it| it.time), self.scanner.map(|it| it.time)];
        let wait = waits.into_iter().flatten().sum::<Duration>().as_secs_f64();
        let mut lanes = vec![0.0; self.workers.map_or(PLAIN_AT_ONCE, |it| it.count.min(PLAIN_AT_ONCE))];
        let shell = (self.kind == Kind::Image).then_some(&MIB);
        for bytes in shell.into_iter().chain(&self.sizes) {
            lanes.sort_by(f64::total_cmp);
            lanes[0] += wait + *bytes as f64 / self.rate as f64;
        }
        lanes.into_iter().fold(0.0, f64::max)
    }

    fn draw_any(dice: &mut Dice) -> Self {
        let kind = if dice.below(5) == 0 { Kind::File } else { Kind::Image };
        let count = if kind == Kind::File { 1 } else { between(dice, 1, 13) };
        let sizes = (0..count).map(|_| between(dice, MIB, 400 * MIB)).collect();
        let rate = between(dice, MIB, 100 * MIB);
        let route = match dice.below(12) {
            0 => Route::Nginx,
            1 => Route::NginxCache,
            2 => Route::ColdCache,
            3 if kind == Kind::File => Route::Bucket,
            3..=6 => Route::Redirect { life: time(dice, 2000, 1_200_000), is_own_host: dice.below(3) == 0 },
            _ => Route::Direct,
        };
        let workers = one_in(2, dice, |dice| match dice.below(4) {
            // With fewer workers, a race would decide whether a plain pull is refused.
            0 => Workers {
                count: between(dice, PLAIN_AT_ONCE as u64, 17) as usize,
                refusal: Some(*dice.pick(&[429, 503])),
            },
            _ => Workers { count: between(dice, 1, 17) as usize, refusal: None },
        });
        let quota = one_in(3, dice, |dice| Quota {
            per_minute: between(dice, 10, 300) as usize,
            has_retry_after: dice.below(2) == 0,
        });
        let delay = one_in(3, dice, |dice| time(dice, 10, 25_000));
        let stall =
            one_in(4, dice, |dice| Stall { percent: dice.below(100).into(), time: time(dice, 100, 40_000) });
        let scanner =
            one_in(4, dice, |dice| Scanner { time: time(dice, 2000, 40_000), pause: time(dice, 200, 8000) });
        Self { workers, quota, delay, stall, scanner, ..Self::unlimited(kind, sizes, rate, route) }
    }

    fn draw_with(behaviour: Behaviour, dice: &mut Dice) -> Self {
        use Behaviour::{Cancel, Emptied, Late, Lost, Redirect, Silent, TwoImages};
        let is_file = !matches!(behaviour, Lost | Emptied | TwoImages) && dice.below(4) == 0;
        // The number of layers, the milliseconds that each takes, and the rate in MiB/s.
        let (layers, millis, rate) = match behaviour {
            // The top layer must wait for a download slot for longer than a lazy pull takes.
            Lost | Emptied | Late => (5..7, 3000..5000, 1..3),
            // The silence begins before the client cancels.
            Silent => (1..3, 500..1500, 2..8),
            // The client cancels before any layer is complete.
            Cancel => (1..4, 3000..5000, 1..3),
            // The layers take all download slots.
            TwoImages => (3..5, 1000..2000, 2..4),
            // Each blob is large enough for ranges.
            Redirect => (1..4, 1000..2000, 17..40),
        };
        let (kind, count) =
            if is_file { (Kind::File, 1) } else { (Kind::Image, between(dice, layers.start, layers.end)) };
        let rate = between(dice, rate.start * MIB, rate.end * MIB);
        let sizes = (0..count).map(|_| rate * between(dice, millis.start, millis.end) / 1000).collect();
        let is_own_host = dice.below(3) == 0;
        let route = match dice.below(8) {
            _ if behaviour == Redirect => Route::RedirectToCache { is_own_host },
            0 => Route::Nginx,
            1 => Route::ColdCache,
            2 => Route::Redirect { life: Duration::from_secs(1200), is_own_host },
            _ => Route::Direct,
        };
        let cancel_after = match behaviour {
            Silent => Some(time(dice, 4000, 6000)),
            Cancel => Some(time(dice, 200, 2500)),
            _ => None,
        };
        Self { behaviour: Some(behaviour), cancel_after, ..Self::unlimited(kind, sizes, rate, route) }
    }

    fn unlimited(kind: Kind, sizes: Vec<u64>, rate: u64, route: Route) -> Self {
        let (workers, quota, delay, stall, scanner) = (None, None, None, None, None);
        Self {
            kind,
            sizes,
            rate,
            route,
            workers,
            quota,
            delay,
            stall,
            scanner,
            behaviour: None,
            cancel_after: None,
        }
    }
}

/// A number from `low` to below `high`, on a logarithmic scale.
fn between(dice: &mut Dice, low: u64, high: u64) -> u64 {
    let share = f64::from(dice.below(u32::MAX)) / f64::from(u32::MAX);
    (low as f64 * (high as f64 / low as f64).powf(share)) as u64
}

fn time(dice: &mut Dice, low_millis: u64, high_millis: u64) -> Duration {
    Duration::from_millis(between(dice, low_millis, high_millis))
}

fn one_in<T>(cases: u32, dice: &mut Dice, draw: impl FnOnce(&mut Dice) -> T) -> Option<T> {
    (dice.below(cases) == 0).then(|| draw(dice))
}

impl fmt::Display for Case {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mib = |bytes: &u64| format!("{:.1}", *bytes as f64 / MIB as f64);
        let kind = if self.kind == Kind::File { "a file" } else { "layers" };
        let sizes = Vec::from_iter(self.sizes.iter().map(mib)).join(" + ");
        write!(f, "{kind} of {sizes} MiB, {} MiB/s per connection", mib(&self.rate))?;
        let place = |is_own_host| if is_own_host { "the same host" } else { "another host" };
        match self.route {
            Route::Direct => {}
            Route::Nginx => write!(f, ", nginx as a proxy")?,
            Route::NginxCache => write!(f, ", nginx as a cache")?,
            Route::ColdCache => write!(f, ", a cold cache")?,
            Route::RedirectToCache { is_own_host } => {
                write!(f, ", redirects to a cold cache on {}", place(is_own_host))?;
            }
            Route::Bucket => write!(f, ", a bucket")?,
            Route::Redirect { life, is_own_host } => {
                write!(f, ", redirects to storage on {} that last {life:.1?}", place(is_own_host))?;
            }
        }
        match self.workers {
            Some(Workers { count, refusal: Some(status) }) => {
                write!(f, ", {count} workers and then {status}")?
            }
            Some(Workers { count, refusal: None }) => write!(f, ", {count} workers and a queue")?,
            None => {}
        }
        if let Some(Quota { per_minute, has_retry_after }) = self.quota {
            let with = if has_retry_after { "with" } else { "without" };
            write!(f, ", a quota of {per_minute} requests a minute {with} Retry-After")?;
        }
        if let Some(delay) = self.delay {
            write!(f, ", heads after {delay:.1?}")?;
        }
        if let Some(Stall { percent, time }) = self.stall {
            write!(f, ", a stall of {time:.1?} at {percent} %")?;
        }
        if let Some(Scanner { time, pause }) = self.scanner {
            write!(f, ", a scanner that trickles every {pause:.1?} for {time:.1?}")?;
        }
        if let Some(behaviour) = self.behaviour.and_then(|it| it.to_possible_value()) {
            write!(f, ", behaviour `{}`", behaviour.get_name())?;
        }
        self.cancel_after.map_or(Ok(()), |time| write!(f, ", a cancellation after {time:.1?}"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_bound_on_time_leaves_both_ends_of_each_scale() {
        let cases = Vec::from_iter((0..900).map(Case::draw));
        assert_eq!(cases[7], Case::draw(7));
        let has = |wanted: fn(&Case) -> bool| cases.iter().any(wanted);
        assert!(has(|it| it.sizes.iter().any(|bytes| *bytes > 350 * MIB)));
        assert!(has(|it| it.sizes.iter().all(|bytes| *bytes < 2 * MIB)));
        assert!(has(|it| it.sizes.len() > 9));
        assert!(has(|it| it.rate < 2 * MIB) && has(|it| it.rate > 80 * MIB));
        assert!(has(|it| it.scanner.is_some_and(|scanner| scanner.time.as_secs() > 25)));
        assert!(has(|it| it.delay.is_some_and(|delay| delay.as_secs() > 15)));
    }

    #[test]
    fn consecutive_seeds_have_every_behaviour_in_a_short_case() {
        let cases = Vec::from_iter((0..300).map(Case::draw));
        for behaviour in Behaviour::value_variants() {
            let has_it = |case: &Case| case.behaviour == Some(*behaviour);
            assert!(cases.windows(14).all(|run| run.iter().any(has_it)), "{behaviour:?}");
        }
        assert!(cases.iter().all(|case| case.behaviour.is_none() || case.plain_seconds() < 12.0));
    }
}
