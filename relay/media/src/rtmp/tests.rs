use super::*;

/// A socket that receives some bytes, and keeps those that it sends.
struct Replay<'a> {
    received: &'a [u8],
    sent: Vec<u8>,
}

impl Read for Replay<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        self.received.read(buffer)
    }
}

impl Write for Replay<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.sent.write(bytes)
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
    let (mut connection, _) = Connection::accept(Replay { received: bytes, sent: Vec::new() })?;
    std::iter::from_fn(|| connection.next_frame().transpose()).collect()
}

#[test]
fn chunks_with_extended_times_are_joined() {
    let data = [&[0xaf, 1][..], &[7; 198]].concat();
    let (header, time) = ([4, 255, 255, 255, 0, 0, 200, AUDIO, 1, 0, 0, 0], [1, 0, 0, 0]);
    let second = [&[0x84, 0, 0, 23][..], &data[..128], &[0xc4], &data[128..]].concat();
    let sound = |stamp| Frame::Audio { stamp, data: vec![7; 198] };

    // Older encoders do not repeat the stamp.
    for repeated in [&time[..], &[]] {
        let first = [&header[..], &time, &data[..128], &[0xc4], repeated, &data[128..]].concat();
        assert_eq!(
            frames(&[opening(), first, second.clone()].concat()).unwrap(),
            [sound(1 << 24), sound((1 << 24) + 23)]
        );
    }
}

#[test]
fn other_codecs_and_huge_messages_are_refused_by_name() {
    let error = |bytes: Vec<u8>| frames(&[opening(), bytes].concat()).unwrap_err().to_string();
    assert!(error(chunks::encode(VIDEO, 1, b"\x90hvc1...")).contains("HEVC"));
    assert!(error(chunks::encode(AUDIO, 1, b"\x2f...")).contains("MP3"));
    assert!(error(vec![4, 0, 0, 0, 255, 255, 255, VIDEO, 1, 0, 0, 0]).contains("15 MiB"));
}

fn frames_of(kind: u8, payload: &[u8]) -> Vec<Frame> {
    frames(&[opening(), chunks::encode(kind, 1, payload)].concat()).unwrap()
}

#[test]
fn enhanced_headers_are_read_and_further_tracks_skipped() {
    let video = |composition_offset, is_key| Frame::Video {
        stamp: 0,
        composition_offset,
        is_key,
        data: b"v".into(),
    };
    assert_eq!(frames_of(VIDEO, b"\x90avc1c"), [Frame::VideoConfig(b"c".into())]);
    assert_eq!(frames_of(VIDEO, b"\x91avc1\xff\xff\xfev"), [video(-2, true)]);
    assert_eq!(frames_of(VIDEO, b"\xa7\x02123\x03avc1v"), [video(0, false)]);
    assert_eq!(frames_of(VIDEO, b"\x96\x03hvc1\x01v"), [Frame::OtherTrack]);

    let audio = Frame::Audio { stamp: 0, data: b"a".into() };
    assert_eq!(frames_of(AUDIO, b"\x95\x00mp4a\x01c"), [Frame::OtherTrack]);
    assert_eq!(
        frames_of(AUDIO, b"\x95\x21Opus\x01\0\0\x01bmp4a\0\0\0\x01a"),
        [audio, Frame::OtherTrack]
    );
}

#[test]
fn aggregate_has_its_frames_from_its_own_stamp_on() {
    let tag = |stamp| [AUDIO, 0, 0, 3, 0, 0, stamp, 0, 0, 0, 0, 0xaf, 1, 7, 0, 0, 0, 14];
    let audio = |stamp| Frame::Audio { stamp, data: vec![7] };
    assert_eq!(frames_of(AGGREGATE, &[tag(100), tag(121)].concat()), [audio(0), audio(21)]);
}

#[test]
fn commands_of_type_17_window_and_ping_are_answered() {
    let opening = opening();
    let (handshake, publish) = opening.split_at(1 + 2 * HANDSHAKE_LEN);
    let messages = [
        chunks::encode(AMF3_COMMAND, 1, &[&[0], &publish[12..]].concat()),
        chunks::encode(WINDOW_SIZE, 0, &200_u32.to_be_bytes()),
        chunks::encode(USER_CONTROL, 0, b"\0\x06time"),
        chunks::encode(DATA, 1, &[0; 100]),
    ]
    .concat();
    let socket = Replay { received: &[handshake, &messages].concat(), sent: Vec::new() };
    let (mut connection, key) = Connection::accept(socket).unwrap();
    assert_eq!((key.as_str(), connection.next_frame().unwrap()), ("key", None));

    let count = u32::try_from(messages.len()).unwrap().to_be_bytes();
    let answers = [
        chunks::encode(USER_CONTROL, 0, b"\0\x07time"),
        chunks::encode(ACKNOWLEDGEMENT, 0, &count),
    ];
    assert!(connection.socket.sent.ends_with(&answers.concat()));
}
