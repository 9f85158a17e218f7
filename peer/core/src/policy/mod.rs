//! The waits, limits and factors of the core's decisions, each with its reason. The engine has further rules of its own
//! (`docs/adr/0019`).

mod buffer;
mod completion;
mod disk;
mod early;
mod following;
mod preheat;
mod read_ahead;
pub mod supplying;
mod traces;

use std::ops::Range;
use std::time::Duration;

use d7y_types::{FailureCode, Lane, OpenFailure};

pub use self::buffer::*;
pub use self::completion::*;
pub use self::disk::*;
pub use self::early::*;
pub use self::following::*;
pub use self::preheat::*;
pub(crate) use self::read_ahead::*;
pub use self::traces::*;

/// The waits that follow from the one that is configured (`fetch.originFallbackAfter`).
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Policy {
    /// A node whose cluster shows no sign of giving what it needs for this long reads the origin itself.
    pub timeout: Duration,
}

impl Policy {
    /// The wait for the swarm of a program that downloads through this peer. By default 5 s: huggingface_hub gives up after 10, pip after 15.
    pub fn program_timeout(self) -> Duration {
        self.timeout / 2
    }

    /// A read of a download of low priority lets all others pass for this long, by default 2 s: its program is not to take the swarm for dead.
    pub fn download_yields(self) -> Duration {
        self.program_timeout() * 2 / 5
    }

    /// The same wait for the swarm where a scheduler says who reads, and that is somebody else: it needs the time to notice a holder that hangs.
    pub fn lease_timeout(self) -> Duration {
        self.timeout * 4
    }

    /// A seed that has not been reached for this long is taken for dead by the seed that comes after it.
    pub fn gone_after(self) -> Duration {
        self.timeout / 4
    }

    /// Readers wait for this long before another peer is asked to read again: who was killed is mostly back by then.
    pub fn ask_after(self) -> Duration {
        ASK_AFTER.min(self.timeout)
    }

    /// The lease's holder waits for this long before it reads again: a parent that was killed comes back with what it held.
    pub fn turn_after(self) -> Duration {
        self.ask_after().max(self.timeout / 4)
    }

    /// Readers wait for this long for a supplier that brings nothing, then their peer complains, and soon reads itself. It costs the origin only what they
    /// touch, so it comes sooner than reading a layer again; and later than a supplier is replaced that has died.
    pub fn supplier_stalls(self) -> Duration {
        self.timeout * 2 / 5
    }

    /// The wait after which a node goes back to source itself, although another peer should.
    pub fn alone_after(self) -> Duration {
        self.timeout * 4
    }

    /// Many come to that at once and would read together, so each has a lot and waits a little longer by it: one in a thousand
    /// goes first, and with each tenth of the patience twice as many may.
    pub fn turn_among_many(self, lot: u64) -> Duration {
        const DOUBLINGS: u32 = 10;
        let zeros = lot.leading_zeros();
        let fraction = lot.checked_shl(zeros + 1).unwrap_or(0) >> 56;
        let ahead = zeros * 256 + 255 - fraction as u32;
        self.timeout * (DOUBLINGS * 256).saturating_sub(ahead) / (DOUBLINGS * 256)
    }

    /// The wait for pieces that the disk has lost: they stay wanted afterwards, behind everything else.
    pub fn refetch_within(self) -> Duration {
        self.timeout * 12
    }

    /// After the first read that did not fill a task.
    pub fn first_pause_after_a_read(self) -> Duration {
        self.timeout.max(ASK_AFTER)
    }
}

/// The windows of the planner.
#[derive(Debug, Clone)]
pub struct Limits {
    /// Bytes asked of one parent and not yet received, by lane. A demand waits behind at most the lower ones.
    pub window_bytes: [u64; Lane::COUNT],
    /// The lower lanes may have more under way at a fast parent: what it has shown to deliver in this time.
    pub window_time: Duration,
}

impl Default for Limits {
    fn default() -> Self {
        Self {
            window_bytes: [8 << 20, 512 << 10, 128 << 10, 128 << 10],
            window_time: Duration::from_millis(10),
        }
    }
}

/// Background waits until no reader has wanted anything for this long.
pub const QUIET: Duration = Duration::from_secs(2);
/// A preheat waits while something more urgent is under way, but not longer than this for its next window.
pub const PREHEAT_TIMEOUT: Duration = Duration::from_millis(250);
/// A piece that has not arrived after this time is requested from another parent.
pub const OVERDUE: Duration = Duration::from_secs(5);
/// A parent that was late this long ago, has not said a word since, and is late again, hangs.
pub(crate) const HANGS_IF_LATE: Duration = Duration::from_secs(5);
/// A parent that has not said a word for this long while readers wait hangs too: between two frames of a slow link less
/// passes.
pub(crate) const HANGS_IF_SILENT: Duration = Duration::from_secs(3);

pub(crate) const ASK_AFTER: Duration = Duration::from_secs(1);

/// Replies of an origin that are read for one task while each of them is bad. One may have come through a broken connection or
/// mirror, two from the same cache; when a third one, as whole as the others, has another digest too, the registry has
/// nothing else. More would only cost it more: containerd then tries for itself.
pub const REPLIES: u32 = 3;
/// The same for a layer or blob that its client pulls itself when d7y fails, so that each bad reply adds to the load of plain pulls. With one, a single
/// damaged reply would make every node pull the layer.
pub(crate) const LAYER_REPLIES: u32 = 2;

/// A pause that is made now; the next one is twice as long, up to `most`.
pub(crate) fn doubling(pause: &mut Duration, most: Duration) -> Duration {
    std::mem::replace(pause, (*pause * 2).min(most))
}

/// The time for which a failed opening is the answer to later requests, before the origin or the swarm is asked again.
pub fn stands_for(failure: &OpenFailure) -> Duration {
    match failure.code {
        // What the layer's own bytes have shown. A pull that follows the one in which it was found out hears of it at once, and containerd
        // gets the layer; and every node that asks costs the origin nothing.
        FailureCode::Misnamed | FailureCode::NotTaken => Duration::from_secs(600),
        // The origin was sick: it may be well by then.
        _ if failure.passing => Duration::from_secs(1),
        // Long enough that a crowd costs one refusal.
        _ => Duration::from_secs(5),
    }
}

/// The same for a layer or blob that is read whole, and of which the origin sent only bad replies. containerd pulls it meanwhile, so more reads would only add to that load.
pub const BAD_LAYER_STANDS: Duration = Duration::from_secs(60);

/// A smaller layer is read from the registry by each node that does not believe another's table of it: a question to peers takes longer.
pub const SHARED_FROM_BYTES: u64 = 1 << 20;
/// And so is one that is larger than this part of the store, where its blob would lie beside it.
pub const SHARED_PART: u64 = 8;

/// True when a builder that has run for `elapsed` has waited for the origin most of that time. More connections would then help.
pub fn is_origin_the_limit(waited: Duration, elapsed: Duration) -> bool {
    elapsed >= Duration::from_millis(500) && waited * 2 >= elapsed
}

/// Windows count a chunk of an uncompressed layer as this many times smaller, as it usually is on the slow links where they matter.
pub const LINK_COMPRESSION: u32 = 3;

/// Refusals after which whoever reads the origin is believed: one alone may come from a peer that is being restarted.
pub(crate) const REFUSALS: u32 = 2;
/// The interval between checks that a task which another peer wanted still has followers.
pub const LOOK_FOR_FOLLOWERS: Duration = Duration::from_secs(5);

/// A node that is named for a task and refuses its table for this long is complained of: an honest one has told the scheduler by then.
pub(crate) const DENIES_FOR: Duration = Duration::from_secs(3);
/// A parent's map that takes longer to come says nothing against it: it may have the rest by now.
pub(crate) const MAP_TAKES: Duration = Duration::from_millis(500);
/// The longest wait for an opening that gets nowhere, by a peer that follows it or by a trace: a queue of layers takes minutes, not hours.
pub const WORKING_COUNTS: Duration = Duration::from_secs(600);
/// The same for a relay, which is there for the pieces alone and may have no room for them.
pub(crate) const RELAY_COUNTS: Duration = Duration::from_secs(10);

/// The time that an opening waits for the scheduler's answer before it uses the known seeds. Reads never wait for it.
/// It is also the least `fetch.originFallbackAfter`: with less, the whole cluster would read the registry itself.
pub const SCHEDULERS_WORD: Duration = Duration::from_secs(1);
/// The wait for a process that may only be restarting: for the scheduler on a node that knows no seed, and for a node that supplies a blob.
pub const RESTART_TAKES: Duration = Duration::from_secs(3);

/// Seeds that are started together need this long to know each other. Until then a task may belong to whoever has not said its
/// id: to be asked for it, it has to say so.
pub const NEW_SEEDS: Duration = Duration::from_secs(3);

/// The first and the longest pause between two rounds of asking all parents for a table, or all seeds for their ids. An answer may be
/// there any moment, and a round costs a connection to each.
pub const ROUND_FIRST: Duration = Duration::from_millis(100);
pub const ROUND_MOST: Duration = Duration::from_secs(1);

/// The time for which a seed keeps trying an origin that is reachable but failing, beyond its own retries: if it gave up, every node would
/// ask the same failing registry. This does not keep containerd waiting: it is left to pull after 15 s.
pub(crate) const RIDE_OUT: Duration = Duration::from_secs(30);
/// The first and the longest pause between two such reads, and between two attempts of a preheat. That makes five reads before containerd
/// pulls, the last after 12 s.
pub(crate) const RIDE_OUT_FIRST: Duration = Duration::from_secs(1);
pub(crate) const RIDE_OUT_MOST: Duration = Duration::from_secs(5);

/// A lease's holder offers it when its read has crawled for this long, and again after as long: the time after which a silent parent hangs.
pub(crate) const OFFER_AFTER: Duration = Duration::from_secs(3);
/// All first reads of a peer together crawl below this, 4 Mbit/s. An offer in vain then costs 1.5 MB.
pub(crate) const CRAWL_BYTES_PER_SECOND: u64 = 512 << 10;
/// A task has at most three heirs, and so costs its origin at most this many reads. With fewer waiting peers, a slow read is not offered.
pub(crate) const READS_WITH_HANDOVERS: u32 = 4;
/// A crawl is a drip once this many of its reports have shown new bytes. With fewer it is a stall or two, after which the read resumes.
pub(crate) const DRIP_REPORTS: u32 = 5;
/// The rest of a read that drips would take so many times as long as it has lasted: beginning anew in vain adds a quarter at most.
pub(crate) const REST_TIMES: f64 = 3.0;
/// With this much of a file a holder rides its origin out, and resumes; it leaves only a drip, and only in the first half.
pub(crate) const WORTH_RESUMING_BYTES: u64 = 8 << 20;
/// The interval between two reports of a first read.
pub const INTAKE_EVERY: Duration = Duration::from_millis(500);
/// A holder without room for a task waits this long for the scheduler to take its offer, before it asks the origin.
pub(crate) const OFFER_TAKES: Duration = Duration::from_millis(250);

/// A seed's wait for pieces that no parent holds before it goes back to source for another peer: parents are still being dialled.
pub(crate) const UNHELD: Duration = Duration::from_millis(500);
/// The shortest interval between rechecks of a task that another peer doubts.
pub(crate) const RECHECK_EVERY: Duration = Duration::from_secs(10);

/// The longest that a task waits for its next read of the origin after reads that did not fill it. An origin whose pieces differ from
/// the table gets this pause at once, and is retried because the image may be pushed again.
pub(crate) const MOST_PAUSE: Duration = Duration::from_secs(600);
/// Readers that come back after this long count as new ones.
pub(crate) const FORGET: Duration = Duration::from_secs(300);
/// Readers that wait are reported at least this often.
pub(crate) const REPORTED: Duration = Duration::from_secs(2);
/// The pause before the next attempt when no peer could be asked; short, because the attempt cost nobody anything.
pub(crate) const UNANSWERED: Duration = Duration::from_millis(500);
/// And each further time twice as long, up to this: many nodes ask for many tasks.
pub(crate) const MOST_SILENCE: Duration = Duration::from_secs(4);

/// Connections to parents at once. A task is fetched from 12 at most; those that several tasks share come first.
pub const MAX_LINKS: usize = 64;
/// Between one try to reach a parent and the next: who was killed is mostly back within half a second, and readers wait.
pub const REDIALS: [Duration; 4] = [
    Duration::from_millis(50),
    Duration::from_millis(100),
    Duration::from_millis(200),
    Duration::from_millis(400),
];
/// A parent that could not be reached however often, or whose connection ended at once, is dialled again after this long.
pub(crate) const REDIAL: Duration = Duration::from_secs(1);
/// A parent that has stalled or hangs may be a machine that swaps: it is tried again after this long.
pub(crate) const HANGS: Duration = Duration::from_secs(2);
/// And each further time twice as long, up to this.
pub(crate) const MOST_HANGS: Duration = Duration::from_secs(60);
/// A parent that sent so many rotten pieces is asked only for what nobody else has: one may come from a bad sector.
pub(crate) const LIES: u32 = 3;
/// So many good pieces make up for a rotten one.
pub(crate) const GOOD_FOR_A_LIE: u32 = 100;
/// So many rotten pieces without a good one between them come from no disk that has rotted here and there: who sends them is
/// left alone.
pub(crate) const LIAR: u32 = 16;
/// For so long; rotten pieces are forgotten after the same time.
pub(crate) const QUARANTINE: Duration = Duration::from_secs(600);

/// Peers that fetch from a seed what no node has, and pass it on: one less than the scheduler names parents. Each uploads a piece
/// to about as many as there are relays while it receives the next one.
pub const RELAYS: usize = 11;
/// The total time for which nodes may have nothing for a peer that is no relay, before it asks a seed after all. Each piece that they bring
/// counts for at least a tenth of it: with a seed on a slow link all wait, and asking it for more would only take longer.
pub(crate) const BEHIND_RELAYS: Duration = Duration::from_secs(3);
/// A reader's wait for relays lasts twice as long as the last read from a seed took, within these limits. The least covers a few hops.
pub(crate) const CROWD_WAIT: Range<Duration> = Duration::from_millis(50)..Duration::from_secs(2);
/// After a wait in vain, reads go straight to the seed for this many times its length. The factor doubles with each such wait.
pub(crate) const CROWD_RESTS: Range<u32> = 5..160;
/// The time that a peer with a new table and no known fellow nodes waits to hear of some, before it asks a seed for pieces that no reader
/// waits for: if a thousand began at once, each would get a copy.
pub(crate) const ALONE: Duration = Duration::from_millis(10);
/// A piece that no reader waits for is slow when it takes eight times as long as others did, and at least this long.
pub(crate) const SLOW: Duration = Duration::from_millis(250);

/// A parent in another zone is asked for a piece that this zone has only when that is this many times as fast, by lane.
pub(crate) const FAR_COST: [f64; Lane::COUNT] = [8.0, 64.0, 1024.0, 1024.0];
/// An importer lags when it fetches this many times less than it could have, and than the fastest importer.
pub(crate) const IMPORT_LAG: u32 = 4;
/// An origin's reader collects followers until none has come for the first time, or for the second in all. Then it lines up one zone per step.
pub(crate) const LINE_GATHERS: Range<Duration> = Duration::from_millis(200)..Duration::from_secs(1);
pub(crate) const LINE_STEP: Duration = Duration::from_millis(10);

/// A download's pieces are fetched up to this many ahead of the first that it lacks: several for each of [`RELAYS`], so that one who
/// is a little late is not stood in for.
pub(crate) const STREAM_WINDOW: u32 = 128;
/// A peer whose share of a download lacks a piece so many rounds before this one's next is stood in for.
pub(crate) const ROUNDS_BEHIND: u32 = 4;
/// A download waits so long to hear what the nodes hold that were named with it: until then each would take all pieces for its own.
pub(crate) const GATHERING: Duration = Duration::from_millis(100);
/// A read of a download that has waited this long, and as long as a slow piece takes, is held up unless other pieces of its task come. If they do, it has
/// twice the time: on a slow link that several files share a round takes seconds, and demands would only make it longer for all.
pub(crate) const DOWNLOAD_WAITS: Duration = Duration::from_millis(2250);
/// After a read that was held up the next ones are demands, for this long.
pub(crate) const DEMANDS_FOR: Duration = Duration::from_secs(5);
/// Downloads of one task that take turns. One more takes the place of another, which comes back when it waits.
pub(crate) const MOST_STREAMS: usize = 64;

/// A reader waits for so long for a parent that brings nothing, or for twice the least time that a piece has taken from there, up to
/// the second one. Then it asks another holder as well.
pub(crate) const STALL: Duration = Duration::from_millis(250);
pub(crate) const MOST_STALL: Duration = Duration::from_millis(500);
/// The interval between checks for such parents while readers wait.
pub(crate) const STALL_LOOKS: Duration = Duration::from_millis(50);
/// The stall after which all pieces that readers wait for at a parent are requested from others: they are unlikely to come.
pub(crate) const GIVEN_UP: Duration = Duration::from_secs(1);
/// Until then one byte in so many may be asked for twice, and as many as the second one before anything has come.
pub(crate) const TWICE: u64 = 20;
pub(crate) const TWICE_FIRST: u64 = 1 << 20;

/// A fault of one download counts for the next ones for this long: each of apt's hundred files is not to wait for the same dead seed.
pub const DELIVERY_FAULT_STANDS: Duration = Duration::from_secs(30);
/// Endpoints refuse a file for this long after it has failed its digest repeatedly. huggingface_hub gives up within half of it.
pub const CORRUPT_FILE_STANDS: Duration = Duration::from_secs(120);
/// Nobody waits for a range that lies further than this beyond where a file is being read for the first time.
pub const FAR_AHEAD_BYTES: u64 = 16 << 20;
/// A shorter range of a file that is longer than that opens no task: it is a header or a footer, and the rest may never be read.
pub const GLANCE_BYTES: u64 = 1 << 20;
/// From the origin each time that a program's patience with a swarm at work ends.
pub(crate) const MEANWHILE_BYTES: u64 = 1 << 20;
/// A download ends when the origin has failed so often in a row, with the patience between: longer than a lease takes to change hands.
pub(crate) const ORIGIN_FAILURES: u32 = 12;
/// The same without a swarm, and without a pause: the program has retries of its own.
pub(crate) const ORIGIN_FAILURES_ALONE: u32 = 2;
/// Of a mounted file, from the origin while the swarm is at work: a footer, an index, a first tensor.
pub const DETOUR_BYTES: u64 = 16 << 20;
/// In so many stretches, within which the kernel's reads lie no further apart than this.
pub(crate) const DETOUR_PLACES: usize = 2;
pub(crate) const DETOUR_STEP_BYTES: u64 = 2 << 20;
/// The swarm's head start once a reader has taken more than one such step, in more stretches: a fast origin is there by then.
pub(crate) const DETOUR_GRACE: Duration = Duration::from_secs(1);
/// Beyond those bytes a read waits this long for its turn. After 120 s the kernel reports its task as hung.
pub(crate) const DETOUR_AFTER: Duration = Duration::from_secs(100);
/// A reader that has read this much of a mounted file will read all of it. Nodes that only followed their readers would have nothing to
/// trade; trading from the first byte on, eight of them had their first tensor after 4.0 s.
pub(crate) const WANTS_ALL_BYTES: u64 = 32 << 20;
/// A read of a mounted file that neither swarm nor origin answers fails after this long. The reader of a mapping dies of that.
pub const MOUNTED_READ_DEADLINE: Duration = Duration::from_secs(120);
/// The same while the swarm is at work: 90 GB at 200 Mbit/s, from an origin that gives no ranges.
pub(crate) const MOUNTED_READ_LIMIT: Duration = Duration::from_secs(3600);
/// A file whose opening has failed for a passing reason is opened anew so often for one reader.
pub const REOPENINGS: u32 = 3;

/// The requests to a registry at once for the misses of one layer.
pub(crate) const DEMAND_READS: usize = 8;
/// A read ahead of the readers begins while all layers at storage have fewer than this many, by its lane. The rest of a blob leaves
/// room for a trace, and both leave half of a host's connections to misses.
pub(crate) const STORAGE_READS: [usize; Lane::COUNT] = [0, 16, 6, 6];
/// The same for any other server, which gets three requests at once. One is left for misses.
pub(crate) const PLAIN_READS: usize = 2;
/// A blob is read in blocks of at least this size, which storage delivers in a fraction of a round trip.
pub(crate) const SPAN_BLOCK_BYTES: u64 = 512 << 10;
/// A request takes further blocks until it has what one connection delivers in this time: a reader may have to wait for its end.
pub(crate) const SPAN_TIME: Duration = Duration::from_millis(250);
/// And within these bounds. Registries count requests; a response is held in memory.
pub(crate) const SPAN_BYTES: Range<u64> = 1 << 20..4 << 20;
/// The most bytes between two pieces of one request, such as tar headers.
pub(crate) const SPAN_GAP_BYTES: u64 = 32 << 10;
/// The supplier is told again of what no reader waits for.
pub(crate) const TELL_AGAIN: Duration = Duration::from_secs(10);
/// The time after which nothing happening to a seekable layer means something: a peer stops reading alone, and a full
/// disk is tried again.
pub(crate) const SPANS_IDLE: Duration = Duration::from_secs(30);

/// Pieces that wait for a parent's window and are passed over in one call. More would cost time on every arrival.
pub(crate) const LOOK_PAST: usize = 8;

/// However small its frame, a piece counts for this much: a background window is then at most the 4096 frames that a
/// server queues per lane before it stops reading requests, demands among them.
pub(crate) const MIN_WEIGHT_BYTES: u64 = 64;

/// After so many times that a parent said that it had a piece and did not give it, or gave something else, it is not believed
/// again: an eviction is one, and a parent that says so in turn would be asked for ever.
pub(crate) const BROKEN_PROMISES: u8 = 2;

/// Pieces that are compared when one is chosen that nobody waits for. With more, neighbours choose alike and have less to trade.
pub(crate) const CANDIDATES: usize = 16;
/// The pieces and blocks that are examined in the search for them.
pub(crate) const MOST_LOOKS: u32 = 1024;

/// Assumed while no parent has shown more: 100 Mbit/s. One that has shown nothing is thought as fast as the fastest, or a
/// seed that happened to be there first would keep the nodes from ever being tried.
pub(crate) const FIRST_GUESS_BYTES_PER_SECOND: f64 = 12_500_000.0;
/// Seeds carry the cluster's first copies: one is asked only when the nodes that hold a piece would take this many times as
/// long, by lane. A blocked process is not kept waiting for the sake of the seed's link, bulk is.
pub(crate) const SEED_COST: [f64; Lane::COUNT] = [4.0, 16.0, 32.0, 32.0];
/// A parent that delivered nothing for long is thought no slower than this, or it could never prove itself again.
pub(crate) const LEAST_BYTES_PER_SECOND: f64 = 10_000.0;
/// Weight of the newest sample in the moving average of a parent's rate.
pub(crate) const RATE_GAIN: f64 = 0.2;
/// The least time over which a parent's pace is measured: what was decoded together arrives together.
pub(crate) const PACE_TIME: Duration = Duration::from_millis(20);

/// A parent that is far away (each piece takes longer than half of [`Limits::window_time`]) has this many times as much under way as it delivers while one piece comes: more than that, or it
/// would never show how much its link holds.
pub(crate) const FILL: f64 = 1.25;
/// However long a piece takes.
pub(crate) const LONGEST_WAY: Duration = Duration::from_millis(500);

/// Pieces that are skipped together when none of them waits.
pub(crate) const BLOCK: u32 = 512;

/// A parent that has denied this part of a task is no holder of it, whatever it says.
pub(crate) const DENIED_PART: u32 = 4;
/// The core is woken no sooner and no later than this when nothing happens.
pub(crate) const WAKE: Range<Duration> = Duration::from_millis(10)..Duration::from_secs(1);
/// The interval at which a peer checks what nobody reports: the store's account of unfinished tasks, parents to dial again, pieces that
/// nobody holds, and the peers that wait for a seed with a failing origin.
pub const STOCK_EVERY: Duration = Duration::from_millis(250);
/// A read that takes this long, of this node or of another peer, is logged at INFO.
pub const SLOW_READ: Duration = Duration::from_secs(1);

/// Smaller tasks are sent sooner than another peer is dialled.
pub(crate) const RELAYED_FROM_BYTES: u64 = 8 << 20;
/// Followers of one task that are remembered; later ones are served by its reader.
pub(crate) const MOST_IN_LINE: usize = 16 << 10;
/// Followers that stand one behind the other; the next one begins a branch.
pub(crate) const LONGEST_LINE: usize = 30;
/// Peers that receive a task one from the other: a longer chain is a circle, or a lie.
pub const LONGEST_CHAIN: usize = LONGEST_LINE + 2;

/// Layers read from origins at once, but for the first ones: each holds a connection, a thread and about 4 MiB.
pub const FIRST_READ_SLOTS: usize = 8;
/// Beside them, of those that are read again because containers wait for what no peer holds.
pub const BACK_TO_SOURCE_SLOTS: usize = 3;
/// Beside them, of those whose blobs come through peers: whoever reads such a blob has a slot for it.
pub const SHARED_SLOTS: usize = 4;
/// Of one registry: one that drips leaves room for the others.
pub const SLOTS_OF_ONE: usize = 6;
/// Each registry may have one read beside all those, so that however many drip, the next one is read at once. Of so many.
pub const REGISTRY_SLOTS: usize = 16;
/// And each repository: however many images are new, each shows soon that it comes. Of so many.
pub const IMAGE_SLOTS: usize = 16;
/// Of one registry.
pub const IMAGE_SLOTS_OF_ONE: usize = 8;
/// Shorter files have slots of their own, and bypass the write buffer: no package waits behind weights.
pub const MAX_EXPRESS_FILE_BYTES: u64 = 16 << 20;
/// An address gets another opening while more than so many are free for each that it has. Alone it has an eighth of all, and each
/// further one an eighth of the rest: dozens of hostile ones leave room for the layers of an image.
pub const FREE_FOR_EACH_HELD: usize = 7;

/// Nodes that are asked to read an origin when there is no scheduler. Those beyond a split of the network cost a time-out each.
pub(crate) const NODES_ASKED: usize = 4;

/// The pause between two looks at the load.
pub const LOAD_LOOK_EVERY: Duration = Duration::from_millis(100);
/// Looks that are judged together: a second's, so that no single pause of the machine counts.
pub(crate) const LOOKS_OF_ROUND: u32 = 10;
/// Calm rounds before one priority less is shed: its files come back all at once.
pub(crate) const CALM_ROUNDS: u32 = 5;
