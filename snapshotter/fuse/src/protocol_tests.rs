use super::*;
use crate::filesystem::Timestamp;

/// A request as the kernel writes it.
fn request(opcode: u32, body: &[u8]) -> Vec<u8> {
    let mut out = Vec::new();
    out.extend(((IN_HEADER_BYTES + body.len()) as u32).to_ne_bytes());
    out.extend(opcode.to_ne_bytes());
    out.extend(7u64.to_ne_bytes());
    out.extend(9u64.to_ne_bytes());
    out.extend([0; 16]);
    out.extend(body);
    out
}

fn words(words: &[u32]) -> Vec<u8> {
    words.iter().flat_map(|word| word.to_ne_bytes()).collect()
}

/// `fuse_read_in` with offset 2^32 + 5 and size 8192, on a little- or big-endian machine.
fn read_in() -> Vec<u8> {
    let mut body = vec![0; 40];
    body[8..16].copy_from_slice(&((1u64 << 32) + 5).to_ne_bytes());
    body[16..20].copy_from_slice(&8192u32.to_ne_bytes());
    body
}

/// Each request's opcode and body, and what they say.
fn bodies() -> Vec<(u32, Vec<u8>, Operation<'static>)> {
    let (offset, size) = ((1 << 32) + 5, 8192);
    let list = |listing| Operation::ReadDirectory(ListRequest { offset, size, listing });
    let init = InitRequest { major: 7, minor: 45, max_readahead: 131_072, flags: 1 << 39 | 1 << 30 | 1 };
    let get_xattr = Operation::GetXattr { name: b"user.x", size: 64 };
    vec![
        (1, b"name\0".to_vec(), Operation::Lookup { name: b"name" }),
        (2, 3u64.to_ne_bytes().to_vec(), Operation::Forget),
        (42, [words(&[2, 0]), [2u64, 1, 3, 5].map(u64::to_ne_bytes).concat()].concat(), Operation::Forget),
        (3, vec![0; 16], Operation::GetAttributes),
        (5, vec![], Operation::ReadLink),
        (14, vec![0; 8], Operation::Open),
        (15, read_in(), Operation::Read { offset, size }),
        (17, vec![], Operation::StatFs),
        (22, [words(&[64, 0]), b"user.x\0".to_vec()].concat(), get_xattr),
        (23, words(&[0, 0]), Operation::ListXattr { size: 0 }),
        (26, words(&[7, 45, 131_072, 1 << 30 | 1, 1 << 7]), Operation::Init(init)),
        (28, read_in(), list(Listing::Plain)),
        (44, read_in(), list(Listing::Plus)),
        (16, vec![0; 40], Operation::Modify),
        (34, vec![0; 8], Operation::Unsupported),
        (25, vec![0; 24], Operation::Unsupported),
        (9999, vec![1, 2, 3], Operation::Unsupported),
    ]
}

fn parse(request: &[u8]) -> Result<Operation<'_>, Malformed> {
    let (header, body) = Header::parse(request).unwrap();
    assert_eq!((header.unique, header.node), (7, NodeId(9)));
    header.operation(body)
}

#[test]
fn requests() {
    for (opcode, body, expected) in bodies() {
        assert_eq!(parse(&request(opcode, &body)), Ok(expected), "opcode {opcode}");
    }
}

/// Every prefix of every request, with a header that admits to the length: an error or a request, never a panic.
#[test]
fn truncated_requests() {
    for (opcode, body, _) in bodies() {
        for cut in 0..=body.len() {
            let request = request(opcode, &body[..cut]);
            let _ = parse(&request);
            for end in 0..request.len() {
                assert_eq!(Header::parse(&request[..end]), Err(Malformed));
            }
        }
    }
}

#[test]
fn lengths_that_lie() {
    let table: &[(u32, Vec<u8>)] = &[
        (1, b"no end".to_vec()),
        (1, b"\0".to_vec()),
        (15, vec![0; 19]),
        (26, words(&[7, 45, 0])),
        (26, words(&[7, 45, 0, 1 << 30])),
    ];
    for (opcode, body) in table {
        assert_eq!(parse(&request(*opcode, body)), Err(Malformed), "opcode {opcode}");
    }
}

#[test]
fn init_agrees_to_what_both_know() {
    let offered = 1 << 39 | 1 << 30 | 1 << 41 | 1 << 12 | 1;
    let request = InitRequest { major: 7, minor: 45, max_readahead: 4096, flags: offered };
    let background = crate::BackgroundReads { most: 12, congested_from: 9 };
    let (reply, agreed) = init_reply(&request, 4096, 0, background);
    assert!(agreed.resend());
    assert_eq!(agreed.0, 1 << 39 | 1 << 30 | 1);
    assert_eq!(reply[12..16], (1u32 << 30 | 1).to_ne_bytes());
    assert_eq!(reply[28..30], 256u16.to_ne_bytes());
    assert_eq!(init_reply(&request, 64 << 10, 0, background).0[28..30], 16u16.to_ne_bytes(), "1 MiB, too");
    assert_eq!(reply[32..36], (1u32 << 7).to_ne_bytes());
}

#[test]
fn attributes_fill_their_structure() {
    let attributes = Attributes {
        kind: FileKind::CharacterDevice,
        permissions: 0o4755,
        links: 2,
        uid: 3,
        gid: 4,
        rdev: 0x103,
        size: 1025,
        modified: Timestamp { seconds: -1, nanoseconds: 5 },
        changed: Some(Timestamp { seconds: 8, nanoseconds: 0 }),
    };
    let reply = entry_reply(&Entry { node: NodeId(9), attributes }, 6);
    assert_eq!(reply[..8], 9u64.to_ne_bytes());
    let attr = &reply[40..];
    assert_eq!(attr[..8], 6u64.to_ne_bytes());
    assert_eq!(attr[16..24], 3u64.to_ne_bytes());
    assert_eq!(attr[32..40], (-1i64).to_ne_bytes());
    assert_eq!(attr[40..48], 8i64.to_ne_bytes());
    assert_eq!(attr[60..80], words(&[0o024_755, 2, 3, 4, 0x103])[..]);
    assert_eq!(attributes_reply(6, &attributes)[16..], attr[..]);
}

#[test]
fn directory_records_are_padded_and_stop_at_the_end() {
    let record = |plus| DirectoryRecord { name: b"abc", number: 5, kind: FileKind::Regular, next: 2, plus };
    let mut out = [0xff; 400];
    assert_eq!(record(Plus::No).encode(&mut out), Some(32));
    assert_eq!(out[16..28], [words(&[3, 8]), b"abc\0".to_vec()].concat()[..]);
    assert_eq!(out[28..32], [0; 4]);
    assert_eq!(record(Plus::NameOnly).encode(&mut out), Some(160));
    assert_eq!(out[..8], [0; 8]);
    assert_eq!(record(Plus::No).encode(&mut out[..31]), None);
    assert_eq!(record(Plus::NameOnly).encode(&mut out[..159]), None);
}
