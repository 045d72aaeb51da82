//! H.264 in MP4 (ISO/IEC 14496-15).

use crate::fields::Fields;

/// Maximum length of a configuration in bytes.
const MAX_CONFIG_LEN: usize = 4096;

/// Bytes of the length before each NAL unit, as with all known encoders.
const LENGTH_SIZE: u8 = 4;

/// Bits of the numbers of sequence and picture parameter sets.
const COUNT_MASKS: [u8; 2] = [0x1f, 0xff];

/// An access unit delimiter with its length, without its last byte.
const DELIMITER: [u8; 5] = [0, 0, 0, 2, 9];

/// An `AVCDecoderConfigurationRecord` (5.3.3.1).
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct AvcConfig {
    pub(crate) bytes: Vec<u8>,
    /// Its parameter sets, as the NAL units of a frame.
    parameter_sets: Vec<u8>,
}

impl AvcConfig {
    pub(crate) fn parse(bytes: Vec<u8>) -> Option<Self> {
        let mut fields = Fields(&bytes);
        let [_version, _profile, _compatibility, _level, length_size] = fields.array()?;
        if (length_size & 3) + 1 != LENGTH_SIZE || bytes.len() > MAX_CONFIG_LEN {
            return None;
        }

        let mut parameter_sets = Vec::new();
        for mask in COUNT_MASKS {
            for _ in 0..fields.u8()? & mask {
                let len = fields.u16()?;
                parameter_sets.extend(u32::from(len).to_be_bytes());
                parameter_sets.extend(fields.take(len.into())?);
            }
        }
        Some(Self { bytes, parameter_sets })
    }

    /// A keyframe with the parameter sets, so that the size of the video can change within a stream.
    pub(crate) fn with_parameter_sets(&self, keyframe: &[u8]) -> Vec<u8> {
        // A delimiter must stay first.
        let at = if keyframe.starts_with(&DELIMITER) { DELIMITER.len() + 1 } else { 0 };
        let (delimiter, rest) = keyframe.split_at(at.min(keyframe.len()));
        [delimiter, &self.parameter_sets, rest].concat()
    }
}
