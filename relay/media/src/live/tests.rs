use super::*;
use crate::{Input, index_of_fragments};
use proptest::prelude::*;
use std::io::Cursor;

/// The parts of a connection that continues at `ends`. Its frames come after these steps of time: pictures with
/// a key picture each second, or sound.
fn connection(ends: Ends, steps: &[(bool, i32)]) -> (Format, Vec<Part>) {
    let mut cutter = Cutter::default();
    let picture = |millis, is_key| Frame::Picture { millis, offset: 80, is_key, data: vec![1; 9] };
    let record = b"\x01\x64\0\x1e\xff\xe1\0\x01a\x01\0\x01b".into();
    for frame in
        [Frame::PictureConfig(record), Frame::SoundConfig(vec![0x11, 0x90]), picture(7000, true)]
    {
        assert_eq!(cutter.push(frame).unwrap(), None);
    }
    cutter.continue_at(ends);
    let (mut millis, mut parts) = (7000_u32, Vec::new());
    for (is_picture, step) in steps {
        millis = millis.wrapping_add_signed(*step);
        let sound = Frame::Sound { millis, data: vec![2; 5] };
        parts.extend(
            cutter
                .push(if *is_picture { picture(millis, millis % 1000 == 0) } else { sound })
                .unwrap(),
        );
    }
    parts.extend(cutter.cut().unwrap());
    (cutter.format().unwrap().clone(), parts)
}

#[test]
fn parts_begin_at_key_pictures_and_silence_fills_gaps() {
    let (format, parts) = connection(Ends::default(), &[(true, 40); 74]);
    let cuts: Vec<_> = parts.iter().map(|part| (part.millis, part.is_key)).collect();
    assert_eq!(cuts, [(600, true), (400, false)].repeat(3));
    assert!((1900..2000).contains(&(parts[5].ends.sound / 48)), "{:?}", parts[5].ends);
    let beginning = format.beginning().unwrap();
    assert!(Format { size: Some((64, 48)), ..format.clone() }.continues(&beginning));
    assert!(
        !Format { sound: Aac::parse(vec![0x12, 0x10]), ..format.clone() }.continues(&beginning)
    );
    assert!(!Format { sound: None, ..format }.continues(&beginning));
}

proptest! {
    /// Whatever the encoder's clock does, also with a second connection.
    #[test]
    fn recording_is_a_film_without_gaps(
        connections in prop::collection::vec(
            prop::collection::vec((any::<bool>(), prop_oneof![9 => -5..60, 1 => -5000..5000]), 0..150),
            1..3,
        ),
    ) {
        let (mut file, mut ends) = (Vec::new(), Ends::default());
        for steps in &connections {
            let (format, parts) = connection(ends, steps);
            if file.is_empty() {
                file = format.beginning().unwrap();
            }
            prop_assert!(parts.iter().zip(ends.number + 1..).all(|(it, n)| it.bytes[20..24] == n.to_be_bytes()));
            ends = parts.last().unwrap().ends;
            file.extend(parts.into_iter().flat_map(|part| part.bytes));
        }
        let film = [index_of_fragments(&mut Cursor::new(&file)).unwrap(), file].concat();
        for stream in Input::read(&mut Cursor::new(&film), 0).unwrap().streams {
            let units: u64 = stream.samples.iter().map(|it| u64::from(it.duration)).sum();
            prop_assert_eq!(units, if stream.is_video() { ends.pictures } else { ends.sound });
            for sample in &stream.samples {
                let last = film[usize::try_from(sample.end()).unwrap() - 1];
                let is_right = if stream.is_video() { last == 1 } else { matches!(last, 2 | 0x0e) };
                prop_assert!(is_right);
            }
        }
    }
}
