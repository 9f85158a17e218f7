//! The protocol written by hand, as the documentation of the crate has it.

use d7y_transfer::Wire;
use d7y_types::PackId;
use tokio::io::{AsyncReadExt, AsyncWriteExt};

use crate::fake::within;
use crate::wires::Endpoint;

pub const VERSION: u32 = 3;

pub const HELLO: u8 = 1;
pub const OPEN: u8 = 2;
pub const BIND: u8 = 3;
pub const GET: u8 = 4;
pub const CREDIT: u8 = 8;
pub const STAGED: u8 = 16;
pub const INDEX: u8 = 17;
pub const INDEX_END: u8 = 18;
pub const FAILED: u8 = 19;
pub const FRAME: u8 = 20;
pub const MISSING: u8 = 21;
pub const HOLDING: u8 = 22;
pub const HAVE: u8 = 23;
pub const WORKING: u8 = 24;
pub const FOLLOWING: u8 = 25;
pub const SIGNATURE: u8 = 26;

#[derive(Debug)]
pub struct Answer {
    pub kind: u8,
    pub number: u32,
    pub payload: Vec<u8>,
}

pub fn header(kind: u8, lane: u8, words: [u32; 3]) -> Vec<u8> {
    let mut out = vec![kind, lane, 0, 0];
    out.extend(words.iter().flat_map(|word| word.to_le_bytes()));
    out
}

/// `words` are stream and number.
pub fn message(kind: u8, lane: u8, words: [u32; 2], payload: &[u8]) -> Vec<u8> {
    [&header(kind, lane, [words[0], words[1], payload.len() as u32]), payload].concat()
}

pub fn hello() -> Vec<u8> {
    message(HELLO, 0, [0, VERSION], b"raw")
}

pub fn get(lane: u8, chunks: impl IntoIterator<Item = u32>) -> Vec<u8> {
    let numbers: Vec<u8> = chunks.into_iter().flat_map(u32::to_le_bytes).collect();
    message(GET, lane, [0, 0], &numbers)
}

pub fn credit(bytes: u32) -> Vec<u8> {
    message(CREDIT, 0, [0, bytes], &[])
}

/// `runs` are first number and count.
pub fn have(runs: &[[u32; 2]]) -> Vec<u8> {
    let words: Vec<u8> = runs.iter().flatten().flat_map(|word| word.to_le_bytes()).collect();
    message(HAVE, 0, [0, 0], &words)
}

pub fn pack(id: PackId) -> Vec<u8> {
    [id.layer.0, id.table.0].concat()
}

/// A connection that has exchanged hellos.
pub async fn greeted(address: &Endpoint) -> Box<dyn Wire> {
    let mut socket = address.narrow().await.unwrap();
    socket.write_all(&hello()).await.unwrap();
    let answer = read(&mut socket).await;
    assert_eq!((answer.kind, answer.number, &answer.payload[..]), (HELLO, VERSION, &b"seed-1"[..]));
    socket
}

pub async fn read(socket: &mut Box<dyn Wire>) -> Answer {
    next(socket).await.expect("the connection is up")
}

/// Nothing at the end of the connection, which must lie between two answers.
pub async fn next(socket: &mut Box<dyn Wire>) -> Option<Answer> {
    let mut head = [0; 16];
    if within(socket.read(&mut head[..1])).await.unwrap() == 0 {
        return None;
    }
    within(socket.read_exact(&mut head[1..])).await.unwrap();
    let word = |at: usize| u32::from_le_bytes(head[at..at + 4].try_into().unwrap());
    let mut payload = vec![0; word(12) as usize];
    within(socket.read_exact(&mut payload)).await.unwrap();
    Some(Answer { kind: head[0], number: word(8), payload })
}

/// Reads until the other side has closed or reset the connection; returns how many bytes came.
pub async fn drain(socket: &mut Box<dyn Wire>) -> usize {
    let mut buffer = vec![0; 64 << 10];
    let mut total = 0;
    loop {
        match within(socket.read(&mut buffer)).await {
            Ok(0) | Err(_) => return total,
            Ok(n) => total += n,
        }
    }
}
