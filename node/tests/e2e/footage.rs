//! Files as phones, discs and broken downloads leave them, published with the command and read by ffmpeg.

use std::{
    fs,
    io::Write as _,
    path::Path,
    process::{Command, Stdio},
};

use serde_json::{Value, json};

use crate::harness::{NODE, Node, ffmpeg, has_clients, origin, outcome, run_program, stdout};

/// A super-node, and a folder with the film `plain.mp4` of 8 s.
struct Studio(Node);

impl Studio {
    async fn new() -> Self {
        let studio = Self(origin());
        studio.make(
            "-f lavfi -i testsrc2=s=160x90:r=10 -f lavfi -i sine=r=16000 -t 8 -g 20 plain.mp4",
        );
        studio.0.shard_addr().await;
        studio
    }

    fn folder(&self) -> &Path {
        self.0.base.parent().unwrap()
    }

    fn make(&self, options: &str) -> String {
        ffmpeg(self.folder(), options)
    }

    async fn publish(&self, name: &str, options: &[&str]) -> Result<Value, String> {
        let file = self.folder().join(name);
        let command = ["content", "publish", file.to_str().unwrap(), "--json"];
        outcome(self.0.run(&[&command, options].concat()).await)
    }

    async fn url(&self, published: &Value) -> String {
        self.0.url(&format!("/v1/content/{}", published["content_id"].as_str().unwrap())).await
    }
}

/// What ffprobe says about a file or address.
async fn probe(source: &str) -> String {
    stdout(run_program("ffprobe", &["-v", "error", "-show_format", "-show_streams", source]).await)
}

fn warns_of_location(published: &Value) -> bool {
    published["warnings"].to_string().contains("--strip-location")
}

#[tokio::test(flavor = "multi_thread")]
async fn location_is_named_and_blanked_on_request() {
    if !has_clients() {
        return;
    }
    let studio = Studio::new().await;
    let apple = "-movflags use_metadata_tags -metadata com.apple.quicktime.location.ISO6709";

    for (name, tag) in [
        ("3gpp.mp4", "-metadata location"),
        ("android.mov", "-metadata location"),
        ("apple.mov", apple),
        ("remuxed.mkv", "-metadata location"),
    ] {
        studio.make(&format!("-i plain.mp4 -c copy {tag}=+12.3456+065.4321/ {name}"));
        let bytes = fs::read(studio.folder().join(name)).unwrap();
        let packets = |source: &str| studio.make(&format!("-i {source} -c copy -f md5 -"));

        let whole = studio.publish(name, &[]).await.unwrap();
        assert!(warns_of_location(&whole), "{whole}");
        assert!(studio.0.curl_content(whole["content_id"].as_str().unwrap()).await.body == bytes);

        for options in [&["--strip-location"][..], &["--strip-location", "--faststart"]] {
            let stripped = studio.publish(name, options).await.unwrap();
            let url = studio.url(&stripped).await;
            assert!(
                !warns_of_location(&stripped) && !probe(&url).await.contains("+12.34"),
                "{name}"
            );
            assert_eq!(packets(&url), packets(name));
        }
        assert!(fs::read(studio.folder().join(name)).unwrap() == bytes);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn terminal_asks_before_a_location_is_public() {
    if !has_clients() {
        return;
    }
    let studio = Studio::new().await;
    studio.make("-i plain.mp4 -c copy -metadata location=+12.3456+065.4321/ phone.mp4");
    let command = format!("'{}' content publish phone.mp4 --rpc-url {}", *NODE, studio.0.rpc_url);

    for (answer, published) in [("n", 0), ("y", 1)] {
        // `script` gives the command a terminal.
        let mut script = Command::new("script");
        script.args(["-qec", &command, "/dev/null"]).current_dir(studio.folder());
        let mut running = script.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().unwrap();
        writeln!(running.stdin.as_mut().unwrap(), "{answer}").unwrap();

        let screen = String::from_utf8(running.wait_with_output().unwrap().stdout).unwrap();
        assert!(screen.contains("the location") && screen.contains("[y/N]"), "{screen}");
        assert_eq!(studio.0.query("content_v1_list").await.as_array().unwrap().len(), published);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn half_a_file_is_not_converted_and_published() {
    if !has_clients() {
        return;
    }
    let studio = Studio::new().await;

    for (name, options) in
        [("half.mkv", "-c copy"), ("half.mp4", "-c copy -movflags faststart"), ("half.avi", "")]
    {
        studio.make(&format!("-i plain.mp4 {options} {name}"));
        let file = fs::File::options().write(true).open(studio.folder().join(name)).unwrap();
        file.set_len(file.metadata().unwrap().len() / 2).unwrap();

        let error = studio.publish(name, &["--convert"]).await.unwrap_err();
        assert!(error.contains("incomplete or damaged"), "{error}");
    }
    assert!(studio.publish("half.mkv", &["--convert"]).await.is_err(), "the kept result");
    assert_eq!(studio.0.query("content_v1_list").await, json!([]));
}

#[tokio::test(flavor = "multi_thread")]
async fn conversion_mends_channel_layout_and_aspect_ratio() {
    if !has_clients() {
        return;
    }
    let studio = Studio::new().await;
    studio.make("-i plain.mp4 -t 2 -c:v copy -aspect 4:3 -ac 6 -c:a ac3 disc.mkv");

    let published = studio.publish("disc.mkv", &["--convert"]).await.unwrap();
    let url = studio.url(&published).await;
    assert!(probe(&url).await.contains("channel_layout=5.1\n"));
    assert_eq!(published["warnings"], json!([]));

    studio.make(&format!("-i {url} -c copy bitstream.h264"));
    let bitstream = probe(studio.folder().join("bitstream.h264").to_str().unwrap()).await;
    assert!(bitstream.contains("display_aspect_ratio=4:3"), "{bitstream}");
}

#[tokio::test(flavor = "multi_thread")]
async fn conversion_keeps_the_number_of_pictures_of_a_recording_without_a_frame_rate() {
    if !has_clients() {
        return;
    }
    let studio = Studio::new().await;
    // Like a browser's recording, it has irregular times in milliseconds, and states neither rate nor length.
    studio.make(
        "-f lavfi -i testsrc2=s=160x90:r=10:d=3,settb=1/1000,setpts='PTS+mod(N*N*7,61)' \
         -fps_mode passthrough -enc_time_base 1/1000 -c:v libvpx -live 1 browser.webm",
    );

    let published = studio.publish("browser.webm", &["--convert"]).await.unwrap();
    let url = studio.url(&published).await;
    let packets = studio.make(&format!("-i {url} -c copy -f framecrc -"));
    assert_eq!(packets.lines().filter(|line| !line.starts_with('#')).count(), 30);
    assert_eq!(published["warnings"], json!([]));

    // A screen that stands still at the end does not make the film look incomplete.
    studio.make(
        "-i browser.webm -vf setpts='PTS+max(0,N-26)*2000' -fps_mode passthrough -c:v libvpx still.webm",
    );
    assert_eq!(studio.publish("still.webm", &["--convert"]).await.unwrap()["warnings"], json!([]));

    // A kept result with too many pictures is made again.
    studio.make("-i browser.webm -r 100 -preset ultrafast browser.webm.converted/film.mp4");
    let again = studio.publish("browser.webm", &["--convert"]).await.unwrap();
    assert_eq!(again["content_id"], published["content_id"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn folder_of_an_earlier_version_is_made_again_only_if_it_is_defective() {
    if !has_clients() {
        return;
    }
    let studio = Studio::new().await;

    for (name, seconds_of_sound, is_kept) in [("whole.mkv", 8, true), ("short.mkv", 2, false)] {
        studio.make(&format!(
            "-i plain.mp4 -c:v copy -af atrim=end={seconds_of_sound} -c:a flac {name}"
        ));
        let folder = studio.folder().join(format!("{name}.converted"));
        fs::create_dir(&folder).unwrap();

        // As 910eca11 wrote it.
        let options = "-map 0:0 -c:v copy -map 0:1 -c:a:0 aac";
        studio.make(&format!("-i {name} {options} {name}.converted/film.mp4"));
        let source = studio.folder().join(name).metadata().unwrap();
        let films = [("film.mp4", options)];
        let record =
            format!("{} bytes, {:?}\n{films:?}\n[]\n", source.len(), source.modified().unwrap());
        fs::write(folder.join("source.txt"), record).unwrap();

        let written = || folder.join("film.mp4").metadata().unwrap().modified().unwrap();
        let before = written();
        studio.publish(name, &["--convert"]).await.unwrap();
        assert_eq!(written() == before, is_kept, "{name}");
    }
}
