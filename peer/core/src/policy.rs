//! Every wait, limit and factor by which a peer decides when to ask whom, each with its reason. What carries the decisions out
//! (`peer/src/engine`, `peer/src/jobs`) knows only how long a socket may take and how often something is looked at.

use std::ops::Range;
use std::time::Duration;

use d7y_types::{FailureCode, OpenFailure};

/// The waits that follow from the one that is configured (`fetch.originFallbackAfter`).
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Policy {
    /// A node whose cluster shows no sign of giving what it needs for this long reads the origin itself.
    pub patience: Duration,
}

impl Policy {
    /// The wait for the swarm of a program that downloads through this peer. By default 5 s: huggingface_hub gives up after 10, pip after 15.
    pub fn patience_of_programs(self) -> Duration {
        self.patience / 2
    }

    /// The same where a scheduler says who reads, and that is somebody else: it needs the time to notice a holder that hangs.
    pub fn patience_with_a_lease(self) -> Duration {
        self.patience * 4
    }

    /// A seed that has not been reached for this long is taken for dead by the seed that comes after it.
    pub fn gone_after(self) -> Duration {
        self.patience / 4
    }

    /// Readers wait for this long before another peer is asked to read again: who was killed is mostly back by then.
    pub fn ask_after(self) -> Duration {
        ASK_AFTER.min(self.patience)
    }

    /// The lease's holder waits for this long before it reads again: a parent that was killed comes back with what it held.
    pub fn turn_after(self) -> Duration {
        self.ask_after().max(self.patience / 4)
    }

    /// Readers wait for this long for a supplier that brings nothing, then their peer complains, and soon reads itself. It costs the origin only what they
    /// touch, so it comes sooner than reading a layer again; and later than a supplier is replaced that has died.
    pub fn supplier_stalls(self) -> Duration {
        self.patience * 2 / 5
    }

    /// When this has passed a node reads again what another one should.
    pub fn alone_after(self) -> Duration {
        self.patience * 4
    }

    /// Many come to that at once and would read together, so each has a lot and waits a little longer by it: one in a thousand
    /// goes first, and with each tenth of the patience twice as many may.
    pub fn turn_among_many(self, lot: u64) -> Duration {
        const DOUBLINGS: u32 = 10;
        let zeros = lot.leading_zeros();
        let fraction = lot.checked_shl(zeros + 1).unwrap_or(0) >> 56;
        let ahead = zeros * 256 + 255 - fraction as u32;
        self.patience * (DOUBLINGS * 256).saturating_sub(ahead) / (DOUBLINGS * 256)
    }

    /// After the first read that did not fill a task.
    pub fn first_pause_after_a_read(self) -> Duration {
        self.patience.max(ASK_AFTER)
    }
}

pub(crate) const ASK_AFTER: Duration = Duration::from_secs(1);

/// Replies of an origin that are read for one task while each of them is bad. One may have come through a broken connection or
/// mirror, two from the same cache; when a third one, as whole as the others, has another digest too, the registry has
/// nothing else. More would only cost it more: containerd then tries for itself.
pub const REPLIES: u32 = 3;

/// A pause that is made now; the next one is twice as long, up to `most`.
pub(crate) fn doubling(pause: &mut Duration, most: Duration) -> Duration {
    std::mem::replace(pause, (*pause * 2).min(most))
}

/// How long a failed opening stands for whoever asks next, before the origin or the swarm is asked again.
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

/// Who asked is told of an opening that ends with the process only after this: by then its connections have closed, and the successor is
/// asked. Far more than passes between the two.
pub const CONNECTIONS_CLOSE: Duration = Duration::from_secs(1);

/// A smaller layer is read from the registry by each node that does not believe another's table of it: a question to peers takes longer.
pub const SHARED_FROM_BYTES: u64 = 1 << 20;
/// And so is one that is larger than this part of the store, where its blob would lie beside it.
pub const SHARED_PART: u64 = 8;

/// Refusals after which whoever reads the origin is believed: one alone may come from a peer that is being restarted.
pub(crate) const REFUSALS: u32 = 2;
/// How long a task has to show how it fares itself before others of its repository speak for it.
pub(crate) const OWN_WORD: Duration = Duration::from_millis(250);
/// How often it is looked whether anybody still waits for a task that another peer wanted.
pub const LOOK_FOR_FOLLOWERS: Duration = Duration::from_secs(5);

/// A parent that is at work for this long without a piece is given up: a queue of layers takes minutes, not hours.
pub(crate) const WORKING_COUNTS: Duration = Duration::from_secs(600);
/// The same of one that was named by the peer that reads the task: it is there for the pieces alone, and may have no room for them.
pub(crate) const RELAY_COUNTS: Duration = Duration::from_secs(10);

/// How long opening a task waits for the scheduler's word before it goes by the seeds that are known. Reads never do.
pub const SCHEDULERS_WORD: Duration = Duration::from_secs(1);
/// How long starting an image waits for the scheduler to say whether it knows a trace.
pub const TRACE_LOOK_UP: Duration = Duration::from_millis(300);

/// Seeds that are started together need this long to know each other. Until then a task may belong to whoever has not said its
/// id: to be asked for it, it has to say so.
pub const NEW_SEEDS: Duration = Duration::from_secs(3);
/// How often seeds that have not answered are asked for their ids, and while this peer is new.
pub const SEEDS_AGAIN: Duration = Duration::from_secs(2);
pub const SEEDS_AGAIN_SOON: Duration = Duration::from_millis(250);

/// Between two attempts of a preheat; then twice as long, up to the second one.
pub(crate) const PREHEAT_AGAIN: Duration = Duration::from_millis(500);
pub(crate) const PREHEAT_MOST: Duration = Duration::from_secs(5);
/// How long after a session has begun all preheats have been ordered again: a scheduler that was restarted hears of them from the
/// manager, who asks after each of them all the time.
pub(crate) const ORDERED_AGAIN: Duration = Duration::from_secs(120);
/// How long a preheat tries what the registry refuses where a newer token may be on its way.
pub(crate) const REFUSED_FOR: Duration = Duration::from_secs(20);
/// How often a preheat fetches again what was evicted meanwhile before the store is said to be too small.
pub const PREHEAT_ROUNDS: usize = 3;
/// How long a snapshotter may take to hear that room is wanted, and to unmount what no container uses.
pub const ROOM_COMES: Duration = Duration::from_secs(3);

/// Between two rounds of asking all parents for a table; then twice as long, up to the second one: an answer may be there
/// any moment, and a round costs a connection to each.
pub(crate) const ROUND_FIRST: Duration = Duration::from_millis(100);
pub(crate) const ROUND_MOST: Duration = Duration::from_secs(1);

/// How long a seed goes on trying an origin that is reached and sick, beyond what its own retries take: if it gave up, every
/// node would ask the same sick registry. containerd is not kept waiting by it: it is left to pull after 15 s.
pub(crate) const RIDE_OUT: Duration = Duration::from_secs(30);
/// Between two such reads; then twice as long, up to the second one.
pub(crate) const RIDE_OUT_FIRST: Duration = Duration::from_secs(1);
pub(crate) const RIDE_OUT_MOST: Duration = Duration::from_secs(2);

/// How long a seed waits for what no parent holds before it reads the origin for another peer: parents are being dialled.
pub(crate) const ORPHANED: Duration = Duration::from_millis(500);
/// How often a task is hashed because somebody doubts it, at most.
pub const RECHECK_EVERY: Duration = Duration::from_secs(10);

/// The longest that a task waits for its next read of the origin after reads that did not fill it.
pub(crate) const MOST_PAUSE: Duration = Duration::from_secs(600);
/// Readers that come back after this long count as new ones.
pub(crate) const FORGET: Duration = Duration::from_secs(300);
/// Readers that wait are reported at least this often.
pub(crate) const REPORTED: Duration = Duration::from_secs(2);
/// When nobody could be asked, this long passes before it is tried again: it cost nobody anything.
pub(crate) const UNANSWERED: Duration = Duration::from_millis(500);
/// And each further time twice as long, up to this: many nodes ask for many tasks.
pub(crate) const MOST_SILENCE: Duration = Duration::from_secs(4);
/// How long an origin that gives other pieces than the table has is left alone: somebody may push the image anew.
pub(crate) const CHANGED: Duration = Duration::from_secs(600);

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
/// A parent that hangs may be a machine that swaps: it is tried again after this long.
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

/// Peers that fetch from a seed what no node has, and pass it on: one less than the scheduler names parents. Each uploads a chunk
/// to about as many as there are relays while it receives the next one.
pub const RELAYS: usize = 11;
/// Who is no relay asks a seed all the same when the nodes have had nothing for it for this long, taken together.
/// Each chunk that they bring counts for a tenth of it at least: with a seed on a slow link all wait, and asking it for more would
/// only take longer.
pub(crate) const BEHIND_RELAYS: Duration = Duration::from_secs(3);
/// Who has just come by a table and knows of nobody else waits for this long to hear of others, before it asks a seed for what
/// nobody waits for: if a thousand begin at once, each would get a copy.
pub(crate) const ALONE: Duration = Duration::from_millis(10);
/// What takes eight times as long as others did, and at least this long, is slow, if nobody waits for it.
pub(crate) const SLOW: Duration = Duration::from_millis(250);
/// When no more chunks than these are under way, and none is left to ask for, another parent is asked for the slow ones.
pub(crate) const LAST: usize = 64;

/// A reader waits for so long for a parent that brings nothing, or for twice the least time that a piece has taken from there, up to
/// the second one. Then it asks another holder as well.
pub(crate) const STALL: Duration = Duration::from_millis(250);
pub(crate) const MOST_STALL: Duration = Duration::from_millis(500);
/// How often it is looked for such parents while readers wait.
pub(crate) const STALL_LOOKS: Duration = Duration::from_millis(50);
/// No reader asks a parent that has stalled for this long, where there is another.
pub(crate) const STALLED: Duration = Duration::from_secs(2);
/// When it has brought nothing for this long, all that readers wait for there is asked of others: that it still comes is unlikely.
pub(crate) const GIVEN_UP: Duration = Duration::from_secs(1);
/// Until then one byte in so many may be asked for twice, and as many as the second one before anything has come.
pub(crate) const TWICE: u64 = 20;
pub(crate) const TWICE_FIRST: u64 = 1 << 20;

/// A fault of one download counts for the next ones for this long: each of apt's hundred files is not to wait for the same dead seed.
pub const DELIVERY_FAULT_STANDS: Duration = Duration::from_secs(30);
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
pub(crate) const DETOUR_BYTES: u64 = 16 << 20;
/// In so many stretches, within which the kernel's reads lie no further apart than this.
pub(crate) const DETOUR_PLACES: usize = 2;
pub(crate) const DETOUR_STEP_BYTES: u64 = 2 << 20;
/// Who has taken more than one such step in more stretches gives the swarm this long first: a fast origin is there by then.
pub(crate) const DETOUR_GRACE: Duration = Duration::from_secs(1);
/// Beyond those bytes a read waits this long for its turn. After 120 s the kernel reports its task as hung.
pub(crate) const DETOUR_AFTER: Duration = Duration::from_secs(100);
/// Who has read this much of a mounted file will read all. Nodes that only followed their readers would have nothing to trade; trading from
/// the first byte on, eight of them had their first tensor after 4.0 s.
pub(crate) const WANTS_ALL_BYTES: u64 = 32 << 20;
/// A read of a mounted file that neither swarm nor origin answers fails after this long. The reader of a mapping dies of that.
pub const MOUNTED_READ_DEADLINE: Duration = Duration::from_secs(120);
/// The same while the swarm is at work: 90 GB at 200 Mbit/s, from an origin that gives no ranges.
pub(crate) const MOUNTED_READ_LIMIT: Duration = Duration::from_secs(3600);
/// A file whose opening has failed for a passing reason is opened anew so often for one reader.
pub const REOPENINGS: u32 = 3;
/// A piece of a file is signed when it comes this long after the last signature: programs on other nodes get only what is signed.
pub const SEAL_AFTER: Duration = Duration::from_millis(100);

/// Requests to an origin at once for what readers of one layer wait for, and in each other lane for all layers together.
pub(crate) const DEMAND_READS: usize = 8;
pub(crate) const BULK_READS: usize = 3;
/// One request is for what the origin delivers in this time, or in four round trips: a reader may have to wait behind it.
pub(crate) const SPAN_TIME: Duration = Duration::from_millis(250);
/// And within these bounds. Registries count requests; an answer is held in memory.
pub(crate) const SPAN_BYTES: Range<u64> = 1 << 20..8 << 20;
/// So much between two chunks is read in vain rather than asking twice.
pub(crate) const SPAN_GAP_BYTES: u64 = 32 << 10;
/// The supplier is told again of what no reader waits for.
pub(crate) const TELL_AGAIN: Duration = Duration::from_secs(10);
/// A reader's request takes neighbours that nobody wants yet: what the origin delivers in so many round trips, within these bounds. About
/// half of them are read soon. A start of Python that takes 1,100 requests and 65 MB without, takes 194 and 81 MB at 100 Mbit/s.
pub(crate) const UNASKED_TRIPS: u32 = 8;
pub(crate) const UNASKED_BYTES: Range<u64> = 384 << 10..1536 << 10;
/// The time after which nothing happening to a seekable layer means something: a peer stops reading alone, a silent supplier is reminded, a
/// full disk is tried again, and the rest is read however busy other layers are.
pub(crate) const SPANS_IDLE: Duration = Duration::from_secs(30);
/// Layers that have one request of a lane beside those, so that none starves and no slow registry keeps the others.
pub(crate) const FIRST_READS: usize = 16;
