//! AAC (ISO/IEC 14496-3): its configuration, and frames of silence for it.

/// Maximum length of a configuration in bytes.
const MAX_CONFIG_LEN: usize = 64;

/// Sample rates by their index (1.6.3.4).
const RATES: [u32; 13] = [
    96_000, 88_200, 64_000, 48_000, 44_100, 32_000, 24_000, 22_050, 16_000, 12_000, 11_025, 8_000,
    7_350,
];

/// Audio object types (1.5.1.1). SBR and PS are HE-AAC, which extends one of the others.
const MAIN: u8 = 1;
const LOW_COMPLEXITY: u8 = 2;
const LONG_TERM_PREDICTION: u8 = 4;
const SBR: u8 = 5;
const PS: u8 = 29;

/// Types of a frame's elements (table 4.85): one channel, a pair, low frequencies, and the end.
const SCE: u8 = 0;
const CPE: u8 = 1;
const LFE: u8 = 3;
const END: u8 = 7;

/// The elements of the channel configurations 1 to 7 (table 1.19).
const LAYOUTS: [&[u8]; 7] = [
    &[SCE],
    &[CPE],
    &[SCE, CPE],
    &[SCE, CPE, SCE],
    &[SCE, CPE, CPE],
    &[SCE, CPE, CPE, LFE],
    &[SCE, CPE, CPE, CPE, LFE],
];

/// Bits of an `individual_channel_stream` without bands. All are 0.
const SILENT_CHANNEL_BITS: usize = 22;

/// An `AudioSpecificConfig` (1.6.2.1).
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct AacConfig {
    pub(crate) bytes: Vec<u8>,
    /// Samples in a second, and in a frame; both without SBR, which doubles them.
    pub(crate) rate: u32,
    pub(crate) frame_len: u32,
    /// 0 if the configuration lists its elements itself.
    pub(crate) channel_configuration: u8,
    elements: Vec<Element>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Element {
    kind: u8,
    tag: u8,
}

impl AacConfig {
    /// `None` if it is damaged, or of a type for which no silence can be written, such as AAC-LD.
    pub(crate) fn parse(bytes: Vec<u8>) -> Option<Self> {
        let mut bits = Bits { bytes: &bytes, position: 0 };
        let mut object_type = bits.read(5)?;
        let rate = *RATES.get(usize::from(bits.read(4)?))?;
        let channel_configuration = bits.read(4)?;
        if matches!(object_type, SBR | PS) {
            // The rate with SBR. Some encoders end the configuration before it.
            bits.position += 4;
            object_type = bits.read(5).unwrap_or(LOW_COMPLEXITY);
        }

        let frame_len = if bits.read(1) == Some(1) { 960 } else { 1024 };
        let elements = match channel_configuration.checked_sub(1) {
            Some(index) => numbered(LAYOUTS.get(usize::from(index))?),
            None => program_elements(&mut bits)?,
        };

        let is_known = matches!(object_type, MAIN | LOW_COMPLEXITY | LONG_TERM_PREDICTION);
        let is_valid = is_known && bytes.len() <= MAX_CONFIG_LEN;
        is_valid.then_some(Self { bytes, rate, frame_len, channel_configuration, elements })
    }

    pub(crate) fn channels(&self) -> usize {
        self.elements.iter().map(|element| if element.kind == CPE { 2 } else { 1 }).sum()
    }

    /// The duration of samples in milliseconds.
    pub(crate) fn millis(&self, samples: u64) -> i64 {
        (samples * 1000 / u64::from(self.rate)).cast_signed()
    }

    /// A frame of silence.
    pub(crate) fn silence(&self) -> Vec<u8> {
        let field = |value: u8, len: u8| (0..len).rev().map(move |bit| (value >> bit) & 1);
        let mut bits = Vec::new();
        for &Element { kind, tag } in &self.elements {
            bits.extend(field(kind, 3).chain(field(tag, 4)));
            // A pair begins with the flag `common_window`.
            let zeros = if kind == CPE { 1 + 2 * SILENT_CHANNEL_BITS } else { SILENT_CHANNEL_BITS };
            bits.resize(bits.len() + zeros, 0);
        }
        bits.extend(field(END, 3));

        bits.resize(bits.len().next_multiple_of(8), 0);
        bits.chunks(8).map(|byte| byte.iter().fold(0, |sum, bit| (sum << 1) | bit)).collect()
    }
}

/// Elements of these types, each type counted from 0.
fn numbered(kinds: &[u8]) -> Vec<Element> {
    let mut elements: Vec<Element> = Vec::new();
    for &kind in kinds {
        let previous = elements.iter().rfind(|element| element.kind == kind);
        elements.push(Element { kind, tag: previous.map_or(0, |element| element.tag + 1) });
    }
    elements
}

/// Reads the rest of a `GASpecificConfig` with its `program_config_element` (4.4.1.1).
fn program_elements(bits: &mut Bits<'_>) -> Option<Vec<Element>> {
    // The delay of a core coder; then the extension flag, and tag, object type and rate of the program.
    bits.skip_optional(14)?;
    bits.position += 1 + 4 + 2 + 4;

    let front = bits.read(4)?;
    let side = bits.read(4)?;
    let back = bits.read(4)?;
    let low = bits.read(2)?;

    // The numbers of data and coupling elements; then the mono, stereo and matrix mixdowns.
    bits.position += 3 + 4;
    for len in [4, 4, 3] {
        bits.skip_optional(len)?;
    }

    let mut elements = Vec::new();
    for _ in 0..front + side + back {
        let kind = if bits.read(1)? == 1 { CPE } else { SCE };
        elements.push(Element { kind, tag: bits.read(4)? });
    }
    for _ in 0..low {
        elements.push(Element { kind: LFE, tag: bits.read(4)? });
    }
    Some(elements)
}

/// Reads fields of up to eight bits.
struct Bits<'a> {
    bytes: &'a [u8],
    position: usize,
}

impl Bits<'_> {
    fn read(&mut self, len: usize) -> Option<u8> {
        (0..len).try_fold(0, |value, _| {
            let bit = (self.bytes.get(self.position / 8)? >> (7 - self.position % 8)) & 1;
            self.position += 1;
            Some((value << 1) | bit)
        })
    }

    /// Skips a flag, and the field that follows if it is set.
    fn skip_optional(&mut self, len: usize) -> Option<()> {
        self.position += len * usize::from(self.read(1)?);
        Some(())
    }
}
