//! The times of a stream's packets. Headers say nothing of gaps and keyframes, and are wrong about late tracks.

use serde::Deserialize;

/// The fields that [`Packet::parse`] reads, in the order in which ffprobe prints them.
pub(super) const PACKET_FIELDS: &str =
    "packet=stream_index,pts_time,dts_time,duration_time,size,flags";

/// Seconds between two packets from which ffmpeg takes the clock of a broadcast as reset.
const CLOCK_JUMP: f64 = 10.0;

/// Seconds by which pictures may be early without a correction.
const MAX_LEAD: f64 = 0.05;

/// A picture, or a frame of sound. Times are seconds.
#[derive(Debug)]
pub(super) struct Packet {
    pub(super) stream: u32,
    presentation_time: Option<f64>,
    decoding_time: Option<f64>,
    duration: f64,
    bytes: u32,
    is_keyframe: bool,
    /// Whether an edit list leaves it out.
    is_hidden: bool,
}

impl Packet {
    /// Reads a line of ffprobe's CSV.
    pub(super) fn parse(line: &str) -> Option<Self> {
        let fields: Vec<&str> = line.split(',').collect();
        let [stream, presentation, decoding, duration, bytes, flags] = *fields.first_chunk()?;

        Some(Self {
            stream: stream.parse().ok()?,
            presentation_time: presentation.parse().ok(),
            decoding_time: decoding.parse().ok(),
            duration: duration.parse().unwrap_or_default(),
            bytes: bytes.parse().ok()?,
            is_keyframe: flags.contains('K'),
            is_hidden: flags.contains('D'),
        })
    }

    /// Whether it is noticeably earlier than `other`, by most of its length.
    pub(super) fn is_a_picture_before(&self, other: &Self) -> bool {
        let leads = MAX_LEAD.max(self.duration / 2.0)..self.duration;
        let times = self.presentation_time.zip(other.presentation_time);
        times.is_some_and(|(own, other)| leads.contains(&(other - own)))
    }
}

/// A summary of all packets of a stream, in constant memory. Times are seconds on the clock of the file.
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub(super) struct Timeline {
    pub(super) packets: u32,
    pub(super) bytes: f64,
    /// The first time that is played; `None` without a keyframe.
    pub(super) start: Option<f64>,
    pub(super) end: f64,
    /// Length of what an edit list hides before the start.
    pub(super) hidden: f64,
    /// Whether a packet has no presentation time, as in AVI.
    pub(super) lacks_times: bool,
    pub(super) has_clock_jump: bool,
    pub(super) keyframes: u32,
    /// The longest time from a keyframe to a picture that depends on it.
    pub(super) longest_group: f64,
    /// How far sound gets from its times if its frames are played without pauses, as browsers do.
    pub(super) drift: f64,
    last_keyframe: f64,
    /// Where the next frame of sound would begin without a pause.
    next_frame: Option<f64>,
}

impl Timeline {
    /// Adds the next packet. `frame_seconds` is the length of each, if the codec has a fixed one.
    pub(super) fn add(&mut self, packet: &Packet, frame_seconds: Option<f64>) {
        let time = packet.presentation_time.or(packet.decoding_time).unwrap_or(self.end);
        self.packets = self.packets.saturating_add(1);
        self.bytes += f64::from(packet.bytes);
        self.lacks_times |= packet.presentation_time.is_none();

        if packet.is_keyframe {
            self.keyframes = self.keyframes.saturating_add(1);
            self.last_keyframe = time;
        }
        if packet.is_hidden && self.start.is_none() {
            self.hidden += packet.duration;
        }
        if packet.is_hidden || self.keyframes == 0 {
            return;
        }

        self.has_clock_jump |= self.start.is_some() && (time - self.end).abs() > CLOCK_JUMP;
        self.start.get_or_insert(time);
        self.end = self.end.max(time + packet.duration);
        self.longest_group = self.longest_group.max(time - self.last_keyframe);

        if let Some(frame_seconds) = frame_seconds {
            let expected = self.next_frame.unwrap_or(time);
            self.drift = self.drift.max((time - expected).abs());
            self.next_frame = Some(expected + frame_seconds);
        }
    }

    pub(super) fn seconds(&self) -> f64 {
        self.start.map_or(0.0, |start| self.end - start)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn timeline(lines: &str, frame_seconds: Option<f64>) -> Timeline {
        let mut timeline = Timeline::default();
        lines.split(' ').filter_map(Packet::parse).for_each(|it| timeline.add(&it, frame_seconds));
        timeline
    }

    #[test]
    fn film_starts_after_what_is_hidden_or_cannot_be_decoded() {
        let cut = timeline("0,-2,-2,1,9,KD 0,-1,-1,1,9,_D 0,0,0,1,9,__ 0,1,1,1,9,K_", None);
        assert_eq!((cut.start, cut.hidden, cut.end), (Some(0.0), 2.0, 2.0));

        let broadcast = timeline("0,90,90,1,9,__,  0,91,91,1,9,K_, 0,N/A,92,1,9,__,", None);
        assert_eq!((broadcast.start, broadcast.longest_group), (Some(91.0), 1.0));
        assert!(broadcast.lacks_times && !broadcast.has_clock_jump);
    }

    #[test]
    fn gaps_in_sound_add_up() {
        let sound = timeline("1,0,0,1.5,9,K_ 1,1.5,1.5,1.5,9,K_ 1,3,3,1,9,K_", Some(1.0));
        assert_eq!((sound.drift, sound.packets), (1.0, 3));
    }
}
