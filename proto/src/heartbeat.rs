//! The `Heartbeat` of `protos/scheduler.proto`, which two releases encode differently.
//!
//! Field 2 is `uint64 upload_bytes_total` in release 75fd835 and `Vitals vitals` since 7c55f28. Generated code rejects the
//! other wire type, so this codec is written by hand. It decodes both forms and encodes only the current one.

use bytes::{Buf, BufMut};
use prost::DecodeError;
use prost::encoding::{DecodeContext, WireType, message, skip_field, uint64};

use crate::observe::Vitals;

const UPLOAD_BYTES_TOTAL: u32 = 1;
const VITALS: u32 = 2;

#[derive(Debug, Clone, Default, PartialEq, Eq, Hash)]
pub struct Heartbeat {
    /// Bytes sent to other peers since the start. The scheduler recommends a busy peer less often.
    pub upload_bytes_total: u64,
    pub vitals: Option<Vitals>,
}

impl prost::Message for Heartbeat {
    fn encode_raw(&self, buf: &mut impl BufMut) {
        if self.upload_bytes_total != 0 {
            uint64::encode(UPLOAD_BYTES_TOTAL, &self.upload_bytes_total, buf);
        }
        if let Some(vitals) = &self.vitals {
            message::encode(VITALS, vitals, buf);
        }
    }

    fn merge_field(
        &mut self,
        tag: u32,
        wire_type: WireType,
        buf: &mut impl Buf,
        context: DecodeContext,
    ) -> Result<(), DecodeError> {
        match (tag, wire_type) {
            (UPLOAD_BYTES_TOTAL, _) | (VITALS, WireType::Varint) => {
                uint64::merge(wire_type, &mut self.upload_bytes_total, buf, context)
            }
            (VITALS, _) => message::merge(wire_type, self.vitals.get_or_insert_default(), buf, context),
            _ => skip_field(wire_type, tag, buf, context),
        }
    }

    fn encoded_len(&self) -> usize {
        let total = match self.upload_bytes_total {
            0 => 0,
            total => uint64::encoded_len(UPLOAD_BYTES_TOTAL, &total),
        };
        total + self.vitals.as_ref().map_or(0, |vitals| message::encoded_len(VITALS, vitals))
    }

    fn clear(&mut self) {
        *self = Self::default();
    }
}

#[cfg(test)]
mod tests {
    use prost::Message;

    use super::*;

    /// What prost generates from the contract of 7c55f28.
    #[derive(Message)]
    struct Generated {
        #[prost(uint64, tag = "1")]
        upload_bytes_total: u64,
        #[prost(message, optional, tag = "2")]
        vitals: Option<Vitals>,
    }

    #[test]
    fn heartbeat_matches_7c55f28_in_both_directions() {
        let full = Vitals { version: "0.1.0".into(), store_bytes: 7, ..Vitals::default() };
        for upload_bytes_total in [0, 300, u64::MAX] {
            for vitals in [None, Some(Vitals::default()), Some(full.clone())] {
                let wire = Generated { upload_bytes_total, vitals: vitals.clone() }.encode_to_vec();
                let heartbeat = Heartbeat { upload_bytes_total, vitals };
                assert_eq!((heartbeat.encode_to_vec(), heartbeat.encoded_len()), (wire.clone(), wire.len()));
                assert_eq!(Heartbeat::decode(&*wire).unwrap(), heartbeat);
            }
        }
    }

    #[test]
    fn heartbeat_of_75fd835_decodes() {
        // Field 2 with the varint 300, then an unknown field 3.
        let decoded = Heartbeat::decode(&[0x10, 0xac, 0x02, 0x18, 0x01][..]).unwrap();
        assert_eq!(decoded, Heartbeat { upload_bytes_total: 300, vitals: None });
    }
}
