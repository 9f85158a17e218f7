//! The piece protocol, by which peers send each other indexes and chunks over TCP, TLS or any other [`Wire`].
//!
//! This crate only moves bytes: `peer/core` chooses the parents and pieces, and `peer/engine` verifies and stores them.
//! A *task* is a layer or a file, and its *index* lists its chunks, which are also called pieces. A connection has one of two uses:
//!
//! 1. A client without the index *opens* the task with an [`OpenStream`]. The server gets a [`Feed`] from its [`Provider`], and sends
//!    progress, a file's pieces as they arrive, and then the signed index. [`OpenPool`] keeps the connection for the next opening.
//! 2. A client with the index *fetches* chunks through a [`Client`] and its [`Connection`]. It binds each task to a stream number, learns
//!    which chunks the server holds, and requests them. The answers arrive as [`Event`]s.
//!
//! [`serve`] runs the server. It queues answers by [`Lane`], so that a container's read overtakes bulk data. A [`Throttle`] limits a rate,
//! [`ParentWidth`] adds connections while they raise the rate, and a [`Ticket`] proves access to private content. Through a [`Supplier`],
//! a seed gets a blob from a client if only that client can read the registry.
//!
//! # Wire format
//!
//! The client sends its Hello, the server answers with its own, and requests follow. A server closes after its Hello if the versions
//! differ. Either side closes the connection when it receives anything that this page does not allow.
//!
//! Every frame has a header of 16 bytes, integers little-endian:
//!
//! | Offset | Size | Field |
//! |---|---|---|
//! | 0 | 1 | kind |
//! | 1 | 1 | lane ([`d7y_types::Lane`]): 0 demand, 1 prefetch, 2 preheat, 3 background |
//! | 2 | 1 | coding, see below; a value that the receiver does not know counts as 0 |
//! | 3 | 1 | reserved: 0, and ignored by the receiver |
//! | 4 | 4 | stream: the client's number for a layer on this connection |
//! | 8 | 4 | number: a chunk, or what the kind says |
//! | 12 | 4 | payload bytes, at most [`MAX_PAYLOAD_BYTES`]; in Hellos and from a client [`MAX_REQUEST_BYTES`] |
//!
//! | Kind | From | Payload |
//! |---|---|---|
//! | 1 Hello | both | UTF-8 peer id; `number` is the protocol version, 3; the lowest bit of `stream` is set by a server that asks for tickets, and its other bits are the server's number for the connection (0: no other may join it) |
//! | 2 Open | client | [`d7y_types::Content`] as JSON; the only request of its opening but Credit and Supply; `number` is the [`Purpose`], `stream` the first piece that the client lacks; a field `relay` says at which `host:port` the client passes on what it is sent, `indexOnly: true` that it is to be sent no pieces, `keepBlob: true` that it will request the blob of the layer too, `supplies: true` that it answers SupplyWanted, `early: N` that it wants only N pieces of a file, before their turn and each followed by a Signature of its offset and record, a field `zone` names the client's zone, a field `ticket` has the 32 bytes of a [`Ticket`] as an array |
//! | 3 Bind | client | [`d7y_types::PackId`], layer digest and table hash of 32 bytes each, then perhaps a [`Ticket`], only to a server that asks for them: what `stream` stands for from now on; answered by Holding; at most 4096 streams |
//! | 4 Get | client | chunk numbers, u32 each |
//! | 5 GetFor | client | id of a request and the client's span in its trace (0: none), u64 each, then as Get |
//! | 6 Cancel | client | chunk numbers, u32 each: those that were asked for before this and have not been read from disk yet are answered by Missing |
//! | 7 Want | client | chunk numbers, u32 each, of a seekable layer that no parent of the client holds: the server is to read them from the origin. No answer but the Have that follows |
//! | 8 Credit | client | empty, only after an Open: `number` more bytes of Staged frames may be sent; 0 says that the client still takes what it has granted |
//! | 9 Supply | client | a part of the answer to the SupplyWanted that had this `stream`. `number` 0: the next bytes of the range; 1: a URL from which the blob can be read; 2: a UTF-8 sentence that says why the client cannot read it |
//! | 10 Join | both | see below. `number` 1 asks to join the connection that `stream` numbers, with a proof of 32 bytes, or accepts that. `number` 0, empty, asks to leave, or refuses or ends the join |
//! | 16 Staged | server | 40-byte chunk record, then the frame: a piece of a file that is still being read |
//! | 17 Index | server | a part of the signed index |
//! | 18 IndexEnd | server | empty: the index is whole |
//! | 19 Failed | server | UTF-8 sentence of at most 4 KiB; `number` is a [`FailureCode`]; with `stream` 1 the task is private, and the Open had no ticket for it |
//! | 20 Frame | server | the frame of chunk `number` |
//! | 21 Missing | server | empty: chunk `number` is not here |
//! | 22 Holding | server | a part of the bits of all chunks that are here; `number` is its first byte; an empty part is the last |
//! | 23 Have | server | chunks that came since, as runs: first number and count, u32 each; no count is 0, and together they are at most 1024 |
//! | 24 Working | server | empty: the read of the origin goes on. A `number` from 1 to 6 adds a fact, which `codec.rs` defines; 2 goes only to a client that named its `zone` |
//! | 25 Following | server | JSON array of peer ids, at most 16 KiB: of whom the server receives the opened layer itself, of whom that peer does, and so on; replaces what it said before |
//! | 26 Signature | server | public key and Ed25519 signature, 32 and 64 bytes: the records of the first `number` staged pieces are what the origin has |
//! | 27 Elsewhere | server | `host:port` of a peer that is being sent the same and passes it on: the client asks there first, and here again should that fail. The last frame. Only to a client that named its `relay` |
//! | 28 SupplyWanted | server | offset and length, u64 each, of a range of the opened layer's blob, which the server cannot read at the registry. `stream` numbers the request, which replaces the one before; a length of 0 only cancels that. With `number` 1 a URL will do. Only to a client that `supplies`, which answers only a certified seed. `number` 2 asks for bytes that the client reads from the registry itself, past its mirrors |
//! | 29 Batch | server | empty: the next `stream` bytes of frames on this connection are batch `number`, counted from 0 |
//!
//! A Holding without bits says that the layer is unknown, or known with another chunk table; the client may bind the same stream again. A later Holding
//! replaces the first: the server sends one when it has more haves than the connection takes. Of a pack that is bound to several streams, haves come on the newest.
//!
//! Coding (`docs/adr/0041`): a client puts 2 in a Get or GetFor to ask for compression of chunks that are stored uncompressed. In
//! a Frame, 0 means a frame that is always sent as stored, 1 a raw chunk that was not asked for with compression, 2 a raw chunk
//! as one zstd frame with a content size of at most 1 MiB, and 3 a raw chunk that zstd did not shrink.
//!
//! Tickets (`docs/adr/0006`): of a private task a server that asks for them sends no Staged, Signature or Index without one in the Open, and treats a
//! Bind without one as that of an unknown layer: no bits, no Have, every chunk Missing. A ticket is the BLAKE3 of task and [`Channel`], keyed with the
//! key of the blob in an Open and with that of the table in a Bind. So it is of no use on another connection.
//!
//! Within a connection a server sends demand before prefetch before preheat before background. A demand waits for the bytes in
//! flight, for 128 KiB that the socket has not sent yet, and for one batch of about 256 KiB that is being written. Staged chunks go in the background
//! lane and the index in the demand lane, so the index overtakes what is still queued; chunks that come after it are
//! of no use to an opener. Chunk numbers are answered once each time that they are asked for, in the order asked
//! within a lane.
//!
//! Reuse (`docs/adr/0020`): a client that has read an opening's outcome may send an empty Hello instead of closing. Its next request must be an Open,
//! within [`ServerLimits::first_request`] of the handshake. The server answers with a Hello, and the client drops the frames before that. The new opening
//! has its own ticket, grant, credit and connection number. A server may close at any time before its Hello, and the client then connects again.
//!
//! Joins (`docs/adr/0029`): a connection whose first request is a Join carries no other. The server sends on it batches of the lanes
//! below demand that belong to the connection which it has joined, and the demanded pieces of files. The proof is derived from that
//! connection's [`Channel`]. After an Open, every batch from the first join on is numbered, and the client takes them in that order. If a
//! joined connection ends without a Join of number 0, all end.
//!
//! Credit: an Open grants 256 KiB. Each Staged frame uses up its bytes, header included, and is begun only while some credit is
//! left: so no more than a part of one piece goes beyond the grant. A Signature stays behind the pieces before it; no other frame
//! waits for credit. From the first piece on, a client keeps up to 64 MiB granted.
//! One that says nothing for [`ServerLimits::stall`] while a piece waits is cut off.
//!
//! Memory: a server holds at most 1 MiB of answers per connection and one batch of frames (with joined connections, four for each lane), and stops reading requests
//! when more would come, or when all connections of that host hold 32 MiB of answers and 64 MiB of batches;
//! a client that takes no byte for [`ServerLimits::stall`] is cut off. Beyond 64 KiB each, the connections of a host share 32 MiB for
//! their bound streams and 32 MiB for their cancellations. A client accepts only chunks that it asked for, and stops reading a fetching
//! connection while its caller holds 32 MiB of that connection's events ([`Reservation`]).
//!
//! A server that stops ([`Stop`]) accepts no connection, goes on with those that it has until all that was asked for before
//! has been handed to them, and then closes them between two frames. What a client has asked for and not received by then
//! it asks another parent for. The stop does not wait for pieces that the upload rate of their task holds back.

mod answers;
mod cancelled;
mod client;
mod codec;
mod compression;
mod connection;
mod credit;
mod forward;
#[cfg(feature = "fuzzing")]
pub mod fuzzing;
mod greeting;
mod have_log;
mod haves;
mod incoming;
mod joins;
mod lanes;
mod limits;
mod paced;
mod pool;
mod provider;
mod request;
mod round_trip;
mod server;
mod serving;
mod supplier;
mod supply;
mod table;
mod throttle;
mod ticket;
mod upload;
mod widening;
mod wire;
mod zero_copy;

pub use answers::Event;
pub use client::{Client, Connection, OpenStream, Reservation, identify};
pub use codec::{MAX_PAYLOAD_BYTES, MAX_REQUEST_BYTES, Purpose, WireError};
pub use d7y_chassis::{Stop, UnderWay};
pub use d7y_types::{FailureCode, Lane};
pub use greeting::ClientError;
pub use have_log::{HaveGap, HaveLog, HaveReader};
pub use limits::ServerLimits;
pub use pool::OpenPool;
pub use provider::{Asker, Feed, Feeder, FromMemory, Holding, Opened, Opening, Provider, Region};
pub use request::{Grant, Open};
pub use round_trip::round_trip;
pub use server::serve;
pub use serving::Served;
pub use supplier::{Supplied, Supplier, SupplyRequest};
pub use supply::Supply;
pub use throttle::{Due, Throttle, Throttles};
pub use ticket::{AccessKey, Channel, Ticket};
pub use widening::ParentWidth;
pub use wire::{Address, Dialing, Listener, Wire};
