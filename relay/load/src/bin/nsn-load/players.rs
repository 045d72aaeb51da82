//! Players, which read a film as VLC, mpv and `<video>` do: they ask for all of it from a position on,
//! and stop reading the response while their buffer is full.

use crate::{
    Failure,
    args::Play,
    connection::{Connection, connector},
    player::Player,
};
use http_body_util::BodyExt;
use hyper::body::Body;
use rand::{RngExt, SeedableRng, rngs::StdRng};
use serde_json::{Value, json};
use std::{
    collections::BTreeMap,
    convert::Infallible,
    io::Write,
    sync::Arc,
    time::{Duration, Instant},
};
use tokio::{
    task::JoinSet,
    time::{sleep, timeout, timeout_at},
};
use tokio_rustls::TlsConnector;

/// Time in which a server must answer a request.
const TIMEOUT: Duration = Duration::from_secs(10);

/// Part of a full buffer that is played before a player reads on.
const READ_EVERY: Duration = Duration::from_millis(500);

/// Time after which a player whose response broke off begins again.
const RETRY_AFTER: Duration = Duration::from_secs(1);

/// Duration of a pause.
const PAUSE: Duration = Duration::from_secs(5);

/// Bytes per second of a film at 1 Mbit/s.
const BYTES_PER_MBIT: f64 = 125_000.0;

/// What people do with a player, in turn.
#[derive(Clone, Copy)]
enum Action {
    Pause,
    Seek,
    /// Closes the player. Another one begins at once.
    Leave,
}

/// What a player has seen.
#[derive(Default)]
struct Seen {
    bytes: u64,
    /// Milliseconds from a start, and from a seek, to the first byte.
    first_byte: Vec<f64>,
    seek: Vec<f64>,
    stalls: u64,
    /// Why it was refused or broken off, each time.
    failures: Vec<String>,
}

/// Runs the players and prints a summary.
pub(crate) async fn run(play: Play, out: &mut impl Write) -> Result<(), Failure> {
    let tls = play.ca.as_deref().map(connector).transpose()?;
    let spacing = if play.ramp.0 > 0.0 { 1.0 / play.ramp.0 } else { 0.0 };
    let ramp = Duration::from_secs_f64(spacing * f64::from(play.players));
    let (began, play) = (Instant::now(), Arc::new(play));
    let until = began + ramp + play.duration.seconds();
    let mut running = JoinSet::new();
    for number in 0..play.players {
        running.spawn(watch(number, Arc::clone(&play), tls.clone(), until));
        let next = began + Duration::from_secs_f64(spacing * f64::from(number + 1));
        tokio::time::sleep_until(next.into()).await;
    }
    writeln!(out, "{}", json!({"event": "all_started", "players": play.players}))?;
    let (mut all, mut bytes) = (Seen::default(), Vec::new());
    let (mut stalled, mut failed, mut failures) = (0, 0, BTreeMap::<String, u32>::new());
    while let Some(seen) = running.join_next().await {
        let seen = seen?;
        all.bytes += seen.bytes;
        bytes.push(seen.bytes as f64);
        all.first_byte.extend(seen.first_byte);
        all.seek.extend(seen.seek);
        all.stalls += seen.stalls;
        stalled += u32::from(seen.stalls > 0);
        failed += u32::from(!seen.failures.is_empty());
        for failure in seen.failures {
            *failures.entry(failure).or_default() += 1;
        }
    }
    let summary = json!({
        "event": "summary",
        "players": play.players,
        "failed": failed,
        "failures": failures,
        "stalls": all.stalls,
        "stalled_players": stalled,
        "bytes": all.bytes,
        "bytes_each": spread(bytes),
        "first_byte_ms": spread(all.first_byte),
        "seek_first_byte_ms": spread(all.seek),
    });
    writeln!(out, "{summary}")?;
    Ok(())
}

/// Quantiles as JSON; null without values.
fn spread(mut values: Vec<f64>) -> Value {
    values.sort_unstable_by(f64::total_cmp);
    let last = values.len().saturating_sub(1);
    let at = |percent: usize| values.get(last * percent / 100);
    json!({ "count": values.len(), "min": at(0), "p50": at(50), "p99": at(99), "max": at(100) })
}

/// Runs player number `number` until a time.
async fn watch(number: u32, play: Arc<Play>, tls: Option<TlsConnector>, until: Instant) -> Seen {
    let mut seen = Seen::default();
    // A download is a film of unlimited bitrate: the buffer of its player never fills, nor runs empty.
    let rate = if play.rate.0 > 0.0 { play.rate.0 * BYTES_PER_MBIT } else { f64::INFINITY };
    let buffer = play.buffer.0 * 1024.0 * 1024.0 / rate;
    let mut player = Player::new(rate, buffer, Instant::now());
    let watching = async {
        loop {
            let Err(error) = read(number, &play, tls.as_ref(), &mut player, &mut seen).await;
            seen.failures.push(error.to_string());
            sleep(RETRY_AFTER).await;
            player.jump(Instant::now());
        }
    };
    let _: Result<Infallible, _> = timeout_at(until.into(), watching).await;
    // Counts a stall that has not ended.
    player.advance(Instant::now());
    seen.stalls = player.stalls;
    seen
}

async fn read(
    number: u32,
    play: &Play,
    tls: Option<&TlsConnector>,
    player: &mut Player,
    seen: &mut Seen,
) -> Result<Infallible, Failure> {
    let index = usize::try_from(number)?;
    let url = play.url.get(index % play.url.len()).ok_or("no URL")?;
    let mut rng = StdRng::seed_from_u64(number.into());
    let next_action = |rng: &mut StdRng| {
        let wait = play.act_every.seconds().mul_f64(rng.random_range(0.5..1.5));
        (!wait.is_zero()).then(|| Instant::now() + wait)
    };
    let actions = [Action::Pause, Action::Seek, Action::Leave];
    let mut actions = actions.into_iter().cycle().skip(index / play.url.len() % actions.len());
    let (mut open, mut from, mut act_at) = (None, 0, next_action(&mut rng));
    loop {
        let mut asked = Some(Instant::now());
        let answer = async {
            let mut connection = match open.take() {
                Some(connection) => connection,
                None => Connection::open(url, number, tls).await?,
            };
            let response = connection.get(url, from).await?;
            Ok::<_, Failure>((connection, response.into_body()))
        };
        let (connection, mut body) =
            timeout(TIMEOUT, answer).await.map_err(|_| "no answer in time")??;
        let film_len = from + body.size_hint().exact().ok_or("a film without a length")?;
        from = loop {
            let pause = player.time_until_refill(Instant::now());
            if !pause.is_zero() {
                sleep(pause + READ_EVERY).await;
            }
            if act_at.is_some_and(|at| at <= Instant::now()) {
                act_at = next_action(&mut rng);
                match actions.next() {
                    Some(Action::Pause) => {
                        player.pause(PAUSE, Instant::now());
                        sleep(PAUSE).await;
                    }
                    Some(Action::Seek) => {
                        // Browsers close a connection of HTTP/1.1 whose response they no longer need.
                        open = Some(connection).filter(Connection::is_shared);
                        break 1 + film_len / 8 * rng.random_range(0..7);
                    }
                    Some(Action::Leave) | None => break 0,
                }
            }
            // After its end, the film begins again.
            let Some(frame) = body.frame().await else { break 0 };
            let Ok(piece) = frame?.into_data() else { continue };
            if let Some(asked) = asked.take() {
                let times = if from == 0 { &mut seen.first_byte } else { &mut seen.seek };
                times.push(asked.elapsed().as_secs_f64() * 1e3);
            }
            let len = u64::try_from(piece.len())?;
            seen.bytes += len;
            player.received(len, Instant::now());
        };
        player.jump(Instant::now());
    }
}
