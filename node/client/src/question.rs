//! A question to the person at the terminal.

use std::io;

use crate::print_remark;

/// Asks on standard error, and returns whether the answer is yes.
pub(crate) async fn confirm(question: &str) -> io::Result<bool> {
    print_remark(format_args!("{question} [y/N]"));

    // Not on a thread of the runtime, which would keep an interrupted command from ending.
    let (sender, answer) = tokio::sync::oneshot::channel();
    std::thread::spawn(move || sender.send(io::stdin().lines().next()));
    let answer = answer.await.ok().flatten().transpose()?.unwrap_or_default();
    Ok(["y", "yes"].contains(&answer.trim().to_lowercase().as_str()))
}
