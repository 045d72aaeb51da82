//! VLC, mpv and ffmpeg play a film through a relay, many at a time.

use std::{
    process::{Command, Stdio},
    time::{Duration, Instant},
};

use futures::future::join_all;

use crate::{
    faults::is_there,
    harness::{origin, start_relay, stdout},
};

/// Arguments of ffmpeg for a film of ten minutes and 60 MB, which is more than the buffers of a connection
/// hold. Its pictures are tiny, since players and nodes share the cores.
const FILM: &str = "-v error -f lavfi -i color=s=160x90:r=10 -t 600 -c:v libx264 -preset ultrafast -g 10 \
    -b:v 800k -minrate 800k -maxrate 800k -bufsize 200k -x264-params nal-hrd=cbr -movflags +faststart";

/// Time between the starts of two players.
const RAMP: Duration = Duration::from_millis(500);

/// Time that a player may take beyond what it plays, to start and to wait for data.
const SLACK: Duration = Duration::from_secs(20);

/// Shell commands that play `$2` seconds of the film `$0` from second `$1` on, in real time and with
/// small buffers. They fail if the film does not play.
const PLAYERS: [(&str, &str); 3] = [
    // VLC refuses to run as root, and its status is 0 after an error too.
    (
        "vlc",
        r#"[ "$(id -u)" != 0 ] || user="setpriv --reuid=65534 --regid=65534 --clear-groups"
        log=$(HOME=/nonexistent $user vlc -I dummy -V dummy -A dummy -vv --no-dbus --play-and-exit \
            --start-time="$1" --run-time="$2" "$0" 2>&1)
        printf %s "$log" | grep -E '(access|http|demux|input|stream) error' >&2 && exit 1
        printf %s "$log" | grep -q 'Received first picture'"#,
    ),
    (
        "mpv",
        r#"exec mpv --no-config --no-ytdl --load-scripts=no --vo=null --ao=null --msg-level=all=error \
            --demuxer-max-bytes=2MiB --start="$1" --length="$2" "$0" >&2"#,
    ),
    ("ffmpeg", r#"exec ffmpeg -v error -xerror -re -ss "$1" -t "$2" -i "$0" -c copy -f null -"#),
];

/// Lets `each` players of each kind play for `seconds`, from different places of a film file that the
/// relay has to fetch. They share an address, as behind a carrier's NAT.
async fn play_together(each: u32, seconds: u64) {
    let is_installed = |name| Command::new(name).arg("--help").output().is_ok();
    if !PLAYERS.iter().all(|(name, _)| is_there(is_installed(name), name)) {
        return;
    }
    let dir = tempfile::tempdir().unwrap();
    let origin = origin();
    let relay = start_relay(&origin, &[]).await;
    let film = dir.path().join("film.mp4");
    assert!(
        Command::new("ffmpeg").args(FILM.split_whitespace()).arg(&film).status().unwrap().success()
    );
    let film = film.to_str().unwrap();
    let out = stdout(origin.run(&["content", "publish", film, "--quality", film]).await);
    let id = out.lines().last().unwrap();
    relay.wait_providers(id).await;
    let status = relay.query("relay_v1_status").await;
    let url = format!("http://{}/v1/content/{id}", status["http"]["http"].as_str().unwrap());

    let play = async |(number, (name, script)): (u32, &(&str, &str))| {
        tokio::time::sleep(RAMP * number).await;
        let from = number * 37 % 480;
        // ffmpeg 5.1, whose library mpv uses, cannot seek in playlists of MP4 fragments.
        let url = format!("{url}.{}", if *name == "vlc" { "m3u8" } else { "mp4" });
        let mut player = tokio::process::Command::new("nice");
        player.args(["sh", "-c", script, &url, &from.to_string(), &seconds.to_string()]);
        let (began, length) = (Instant::now(), Duration::from_secs(seconds));
        let out = player.stdin(Stdio::null()).kill_on_drop(true).output();
        let out = tokio::time::timeout(length + SLACK, out).await;
        let out = out.unwrap_or_else(|_| panic!("{name} from {from} s on has stalled")).unwrap();
        let (took, errors) = (began.elapsed(), String::from_utf8_lossy(&out.stderr));
        // A player that ends early has lost its connection.
        let has_played = out.status.success() && errors.is_empty() && took > length.mul_f32(0.8);
        assert!(has_played, "{name} from {from} s on: {} after {took:?}\n{errors}", out.status);
    };
    join_all((0..3 * each).zip(PLAYERS.iter().cycle()).map(play)).await;
    assert_eq!(relay.metric("nsn_http_connections_refused_total"), 0.0);
    assert!(relay.metric("nsn_http_requests_total") >= f64::from(3 * each));
}

#[tokio::test(flavor = "multi_thread")]
async fn ordinary_players_play_through_a_relay() {
    play_together(1, 3).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "takes all cores for two minutes; scripts/test.sh --long runs it"]
async fn sixty_ordinary_players_play_at_once() {
    play_together(20, 90).await;
}
