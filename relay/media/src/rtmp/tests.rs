use super::*;
use crate::live::Cutter;
use proptest::prelude::*;

/// A socket that receives these bytes.
struct Replay<'a>(&'a [u8]);

impl Read for Replay<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        self.0.read(buffer)
    }
}

impl Write for Replay<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// What an encoder sends up to its first frame.
fn opening() -> Vec<u8> {
    let publish =
        [Value::Text("publish".into()), Value::Number(5.0), Value::Null, Value::Text("key".into())];
    [vec![VERSION], vec![0; 2 * HANDSHAKE_LEN], chunks::encode(COMMAND, 1, &amf::encode(&publish))]
        .concat()
}

fn frames(bytes: &[u8]) -> Result<Vec<Frame>, Error> {
    let (mut connection, _) = Connection::accept(Replay(bytes))?;
    std::iter::from_fn(|| connection.next_frame().transpose()).collect()
}

#[test]
fn chunks_with_extended_times_are_joined() {
    let data = [&[0xaf, 1][..], &[7; 198]].concat();
    let (header, time) = ([4, 255, 255, 255, 0, 0, 200, AUDIO, 1, 0, 0, 0], [1, 0, 0, 0]);
    let first = [&header[..], &time, &data[..128], &[0xc4], &time, &data[128..]].concat();
    let second = [&[0x84, 0, 0, 23][..], &data[..128], &[0xc4], &data[128..]].concat();
    let sound = |millis| Frame::Sound { millis, data: vec![7; 198] };
    assert_eq!(
        frames(&[opening(), first, second].concat()).unwrap(),
        [sound(1 << 24), sound((1 << 24) + 23)]
    );
}

#[test]
fn other_codecs_and_huge_messages_are_refused_by_name() {
    let error = |bytes: Vec<u8>| frames(&[opening(), bytes].concat()).unwrap_err().to_string();
    assert!(error(chunks::encode(VIDEO, 1, b"\x90hvc1...")).contains("HEVC"));
    assert!(error(chunks::encode(AUDIO, 1, b"\x2f...")).contains("MP3"));
    assert!(error(vec![4, 0, 0, 0, 255, 255, 255, VIDEO, 1, 0, 0, 0]).contains("15 MiB"));
}

proptest! {
    /// Random messages with valid beginnings, and a changed byte anywhere after the handshake.
    #[test]
    fn garbage_from_an_encoder_never_panics(
        messages in prop::collection::vec((0..7_usize, prop::collection::vec(any::<u8>(), 0..40)), 0..30),
        (at, byte) in any::<(prop::sample::Index, u8)>(),
    ) {
        let starts: [(u8, &[u8]); 7] = [
            (AUDIO, b"\xaf\0\x12\x10"), (AUDIO, b"\xaf\0"), (AUDIO, b"\xaf\x01"), (DATA, b"\x02\0\x0aonMetaData\x08"),
            (VIDEO, b"\x17\0\0\0\0\x01\x64\0\x1e\xff\xe1\0\x01a\x01\0\x01b"), (VIDEO, b"\x17\0\0\0\0"), (VIDEO, b"\x17\x01"),
        ];
        let mut bytes = opening();
        for (start, rest) in messages {
            bytes.extend(chunks::encode(starts[start].0, 1, &[starts[start].1, &rest].concat()));
        }
        *at.get_mut(&mut bytes[2 * HANDSHAKE_LEN..]) = byte;
        let mut cutter = Cutter::default();
        for frame in frames(&bytes).unwrap_or_default() {
            if let Ok(Some(part)) = cutter.push(frame) {
                prop_assert_eq!(&part.bytes[4..8], b"moof");
            }
        }
    }
}
