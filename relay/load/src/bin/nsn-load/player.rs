//! A simulated player. It consumes bytes at a constant rate and stalls when its buffer is empty. No
//! I/O.

use std::time::{Duration, Instant};

/// The player of one viewer. The buffer is counted in seconds of video.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Player {
    /// Bitrate in bytes per second.
    rate: f64,
    /// Target buffer in seconds.
    target_buffer: f64,
    /// Seconds in the buffer.
    buffer: f64,
    /// Time up to which the buffer is current; during a pause, its end.
    played_until: Instant,
    /// False while the buffer fills: after the start, a seek or a stall.
    is_playing: bool,
    pub(crate) stalls: u64,
}

/// Seconds of buffer needed to start or resume.
const MIN_BUFFER: f64 = 1.0;

impl Player {
    /// Creates a player that consumes `rate` bytes per second; `rate` must not be 0.
    pub(crate) fn new(rate: f64, target_buffer: f64, now: Instant) -> Self {
        Self {
            rate,
            target_buffer: target_buffer.max(MIN_BUFFER),
            buffer: 0.0,
            played_until: now,
            is_playing: false,
            stalls: 0,
        }
    }

    /// Plays until `now`.
    pub(crate) fn advance(&mut self, now: Instant) {
        let passed = now.saturating_duration_since(self.played_until);
        self.played_until += passed;
        if self.is_playing {
            self.buffer -= passed.as_secs_f64();
            if self.buffer < 0.0 {
                self.stalls += 1;
                self.buffer = 0.0;
                self.is_playing = false;
            }
        }
    }

    /// Plays nothing for `duration`.
    pub(crate) fn pause(&mut self, duration: Duration, now: Instant) {
        self.advance(now);
        self.played_until += duration;
    }

    /// Adds received bytes to the buffer.
    pub(crate) fn received(&mut self, bytes: u64, now: Instant) {
        self.advance(now);
        self.buffer += bytes as f64 / self.rate;
        if self.buffer >= MIN_BUFFER {
            self.is_playing = true;
        }
    }

    /// Clears the buffer after a seek.
    pub(crate) fn jump(&mut self, now: Instant) {
        self.advance(now);
        self.buffer = 0.0;
        self.is_playing = false;
    }

    /// Time until the buffer falls to its target.
    pub(crate) fn time_until_refill(&mut self, now: Instant) -> Duration {
        self.advance(now);
        Duration::from_secs_f64((self.buffer - self.target_buffer).max(0.0))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn after(start: Instant, seconds: f64) -> Instant {
        start + Duration::from_secs_f64(seconds)
    }

    #[test]
    fn timely_data_does_not_stall() {
        let start = Instant::now();
        let mut player = Player::new(1000.0, 10.0, start);
        for second in 0..20 {
            player.received(1000, after(start, f64::from(second)));
        }
        assert_eq!(player.stalls, 0);
    }

    #[test]
    fn empty_buffer_stalls_until_one_second_is_buffered() {
        let start = Instant::now();
        let mut player = Player::new(1000.0, 10.0, start);
        player.received(2000, start);
        // Empty at 2 s; half a second comes at 3 s, which is not enough; the rest at 4 s.
        player.received(500, after(start, 3.0));
        player.received(500, after(start, 4.0));
        assert_eq!(player.stalls, 1);
        player.advance(after(start, 4.9));
        assert_eq!(player.stalls, 1);
    }

    #[test]
    fn buffering_after_start_and_seek_is_no_stall() {
        let start = Instant::now();
        let mut player = Player::new(1000.0, 10.0, start);
        player.advance(after(start, 5.0));
        player.received(5000, after(start, 5.0));
        player.jump(after(start, 6.0));
        player.advance(after(start, 60.0));
        assert_eq!(player.stalls, 0);
    }

    #[test]
    fn unfinished_pause_is_no_stall() {
        let start = Instant::now();
        let mut player = Player::new(1000.0, 10.0, start);
        player.received(2000, start);
        player.pause(Duration::from_secs(5), start);
        for (seconds, stalls) in [(4.0, 0), (6.9, 0), (7.1, 1)] {
            player.advance(after(start, seconds));
            assert_eq!(player.stalls, stalls, "after {seconds} s");
        }
    }

    #[test]
    fn full_buffer_delays_the_next_request() {
        let start = Instant::now();
        let mut player = Player::new(1000.0, 10.0, start);
        assert_eq!(player.time_until_refill(start), Duration::ZERO);
        player.received(15_000, start);
        assert_eq!(player.time_until_refill(start), Duration::from_secs(5));
        assert_eq!(player.time_until_refill(after(start, 6.0)), Duration::ZERO);
    }
}
