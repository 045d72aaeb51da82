//! A native service that uses the overlay: it lists its node in the directory, and answers each message
//! `greet/ask` on `tasks` with the reputation of its author.

use nsn_service::{OverlayError, OverlayHandle, PublishOptions, ReadOptions, Topic};

/// The key under which other nodes find this service.
const KEY: &str = "example/greeter";

const QUESTION: &[u8] = b"greet/ask";

pub(crate) async fn run(overlay: OverlayHandle) {
    if let Err(error) = answer_questions(&overlay).await {
        log::warn!(target: "greeter", "the greeter has stopped: {error}");
    }
}

async fn answer_questions(overlay: &OverlayHandle) -> Result<(), OverlayError> {
    let mut wanted = ReadOptions::default();
    wanted.prefix = QUESTION.to_vec();
    wanted.own = true;
    let mut questions = overlay.subscribe(Topic::Tasks, &wanted)?;

    overlay.ready().await?;
    overlay.provide(KEY).await?;

    let mut options = PublishOptions::default();
    options.allow_no_peers = true;
    while let Some(question) = questions.recv().await {
        let author = question.author;
        let answer = match overlay.reputation(&author)? {
            Some(scores) => {
                format!("greet/answer {author} has the director score {}", scores.director)
            }
            None => format!("greet/answer {author} is unbound"),
        };

        if let Err(error) = overlay.publish(Topic::Tasks, answer.into_bytes(), options).await {
            log::warn!(target: "greeter", "no answer to {author}: {error}");
        }
    }
    Ok(())
}
