//! The longest text that the HTTP front admits, in each part of each route's path, query and headers.

use jsonrpsee::rpc_params;
use sp_keyring::Sr25519Keyring::Alice;

use super::{MAX_CPU, Meter, exchange};
use crate::harness::Node;

/// Length of a text. The head of a request has at most 64 KiB.
const TEXT_LEN: usize = (64 << 10) - 1024;

/// Letters of base58, names, numbers and ids.
const LETTERS: [&str; 2] = ["z", "9"];

/// Requests with their headers. Each word in braces is a place for a text, and has the valid value.
const ROUTES: &[&str] = &[
    "GET /?q={film}&publisher={ACCOUNT}&after={FILM}&before={1}",
    "GET /{health}\nhost: {localhost}\nx-forwarded-for: {127.0.0.1}\nforwarded: for={127.0.0.1}",
    "GET /robots.txt\naccept-encoding: {gzip}\nif-none-match: {a}\nuser-agent: {a}\nreferer: {a}",
    "GET /watch/{FILM}?audio={de}&t={1}",
    "GET /watch/{FILM}.m3u",
    "GET /film/{ACCOUNT}/{talk}",
    "GET /film/{ACCOUNT}/{talk}.m3u",
    "GET /film/-/{talk}",
    "GET /private/{FILM}",
    "GET /private/embed/{ACCOUNT}/{talk}",
    "GET /embed/{FILM}",
    "GET /embed/{ACCOUNT}/{talk}",
    "GET /channel/{ACCOUNT}",
    "GET /channel/{ACCOUNT}.{rss}",
    "GET /channel/{ACCOUNT}.json",
    "GET /upload?{a}",
    "GET /network?from={1}",
    "GET /feed.xml?{a}",
    "GET /poster/{FILM}",
    "GET /web/{a}",
    "GET /v1/oembed?url=http://a/watch/{FILM}&format={json}&maxwidth={1}&maxheight={1}",
    "GET /v1/oembed?url=http://a/film/{ACCOUNT}/{talk}",
    "GET /v1/content/{FILM}.{mp4}?download={1}&via={1}\nrange: bytes={0}-{1}\ncache-control: {a}",
    "GET /v1/content/{FILM}\nrange: bytes=0-1\nif-range: {a}\nif-none-match: {a}",
    "GET /v1/content/{FILM}/{poster.jpg}",
    "GET /v1/manifest/{FILM}?to={1}",
    "GET /v1/shard/{FILM}?from={0}&to={1}",
    "GET /v1/live/{ACCOUNT}.mp4?from={1}&stream={1}",
    "GET /v1/live/{ACCOUNT}.m3u8?rewind={1}",
    "GET /v1/live/{ACCOUNT}.json",
    "GET /v1/live/{ACCOUNT}/q{1}/head?after={1}",
    "GET /v1/live/{ACCOUNT}/{1}/head?from={1}&at={1}",
    "GET /v1/live/{ACCOUNT}/{1}/live.m3u8?_HLS_msn={1}&_HLS_part={1}&parts={0}",
    "GET /v1/live/{ACCOUNT}/1/rewind.m3u8",
    "GET /v1/live/{ACCOUNT}/1/init.mp4",
    "GET /v1/live/{ACCOUNT}/1/{1}-{2}.mp4",
    "GET /v1/contents?{a}",
    "GET /v1/registered?before={1}",
    "GET /v1/relays?region={eu}&others={1}",
    "GET /v1/link/{ACCOUNT}/{talk}?own={0}",
    "GET /v1/link/{ACCOUNT}/{talk}.{mp4}",
    "GET /v1/removals?{a}",
    "GET /v1/uploads?account={ACCOUNT}&length={1}",
    "GET /v1/uploads\nauthorization: Bearer {TOKEN}",
    "GET /v1/uploads/{UPLOAD}",
    "HEAD /v1/uploads/{UPLOAD}\ntus-resumable: {1.0.0}",
    "PATCH /v1/uploads/{UPLOAD}\ntus-resumable: 1.0.0\nupload-offset: {0}\ncontent-type: {application/offset+octet-stream}",
    "POST /v1/uploads\nauthorization: Bearer TOKEN\ntus-resumable: 1.0.0\nupload-length: {1}\nupload-metadata: title {YQ==}",
    "POST /v1/uploads\nx-http-method-override: {GET}",
    "PUT /v1/uploads/{a.txt}?title={a}&description={a}&link={a}&location={keep}\nauthorization: Bearer TOKEN\ncontent-type: {a}",
    "PUT /v1/uploads/{UPLOAD}/{poster.jpg}",
    "PUT /v1/uploads/films/{FILM}",
    "PUT /v1/uploads/links/{a}?title={a}&description={a}\nauthorization: Bearer TOKEN",
    "PUT /v1/uploads/links/{a}/subtitles.{en}\nauthorization: Bearer TOKEN",
    "DELETE /v1/uploads/films/{FILM}\nauthorization: Bearer TOKEN",
    "DELETE /v1/uploads/{UPLOAD}",
];

/// Checks all routes of the front at `address`.
pub(super) async fn check(node: &Node, address: &str) {
    let film = node.publish_film("film.mp4", 1_000).await.id;
    let invitation = node.call("upload_v1_invite", rpc_params!["guests", 1 << 20, 1]).await;
    let token = invitation["token"].as_str().unwrap();
    let upload = node.begin_upload(token, 1_000).await;
    let values = [
        ("ACCOUNT", &*Alice.to_account_id().to_string()),
        ("FILM", &film),
        ("TOKEN", token),
        ("UPLOAD", upload.rsplit('/').next().unwrap()),
    ];

    let send = async |head: &String| {
        let response = exchange(address, head.clone(), String::new()).await;
        let status = response.split(' ').nth(1).unwrap();
        assert!(
            !["414", "429", "431", "503"].contains(&status),
            "the front has not admitted {head:.200}: {status}"
        );
    };
    let unread = head_of(&format!("GET /nope/{}", "z".repeat(TEXT_LEN)));
    let mut meter = Meter::new(node, MAX_CPU, async || send(&unread).await).await;
    for route in ROUTES {
        let filled =
            values.iter().fold(route.to_string(), |it, (word, value)| it.replace(word, value));
        // The words in braces have odd indices.
        let pieces: Vec<&str> = filled.split(['{', '}']).collect();
        for (index, letter) in
            (1..pieces.len()).step_by(2).flat_map(|index| LETTERS.map(|it| (index, it)))
        {
            let request =
                [pieces[..index].concat(), letter.repeat(TEXT_LEN), pieces[index + 1..].concat()];
            let head = head_of(&request.concat());
            let name = format!("{route:?} with {letter} for {}", pieces[index]);
            meter.check(&name, async || send(&head).await).await;
        }
    }
    meter.finish().await;
}

/// The head of a request in the form of [`ROUTES`].
fn head_of(request: &str) -> String {
    let mut lines = request.lines();
    let first = format!("{} HTTP/1.1\r\n", lines.next().unwrap());
    lines.fold(first, |head, header| head + header + "\r\n")
}

#[test]
fn each_path_of_the_manual_has_a_route() {
    let rows =
        include_str!("../../../../docs/http.md").lines().filter(|line| line.starts_with("| `/"));
    for path in rows.flat_map(|row| row.split('|').nth(1).unwrap().split('`').skip(1).step_by(2)) {
        let beginning =
            path.split(|it: char| it.is_uppercase() || "[?#…".contains(it)).next().unwrap();
        let has_path =
            |route: &&str| route.replace(['{', '}'], "").contains(&format!(" {beginning}"));
        assert!(ROUTES.iter().any(has_path), "{path}");
    }
}
