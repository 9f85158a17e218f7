//! A way into the parser of what the kernel sends.

use crate::protocol::{Header, Operation, init_reply};

/// One request, as it is and with the length that it has.
pub fn request(request: &[u8]) {
    exercise(request);
    let mut request = request.to_vec();
    let length = (request.len() as u32).to_ne_bytes();
    if let Some(said) = request.first_chunk_mut() {
        *said = length;
        exercise(&request);
    }
}

fn exercise(request: &[u8]) {
    let Ok((header, body)) = Header::parse(request) else { return };
    match header.operation(body) {
        Ok(Operation::Init(init)) => drop(init_reply(&init, 4096, 0, crate::BackgroundReads::default())),
        Ok(Operation::Lookup { name } | Operation::GetXattr { name, .. }) => {
            assert!(!name.is_empty() && !name.contains(&0), "a name ends in its only NUL");
        }
        Ok(_) | Err(_) => {}
    }
}
