//! The files and the process of this machine's node: those of the package, or of the plain program in a folder.

use std::{
    fs::{self, File, Permissions},
    io,
    os::unix::{fs::PermissionsExt as _, process::CommandExt as _},
    path::{self, Path, PathBuf},
    process::{Child, Command, Stdio},
    time::{Duration, Instant},
};

use nsn_base::{json_file, text_file};
use nsn_client::{Error, network::running_peer};
use rustix::process::{Pid, Signal, geteuid, kill_process};
use sc_service::ChainSpec as _;
use tokio::time::sleep;

use crate::{
    chain_command::network_key,
    chain_spec::{self, Specification, network_key_file},
    shell::quoted,
};

/// Name of the package's service and of its user.
const SERVICE: &str = "nsn-node";

/// The option of a node that makes blocks.
pub(super) const VALIDATOR_OPTION: &str = "--validator";

/// Time for a node to start or stop, and the interval at which that is checked.
const TIMEOUT: Duration = Duration::from_mins(10);
const INTERVAL: Duration = Duration::from_millis(250);

/// Where a node is set up. Both have the files `chain.json`, `nsn.toml` and `options`.
pub(super) enum Installation {
    /// systemd runs it.
    Package,
    /// The script `start` in this folder runs it.
    Folder(PathBuf),
}

impl Installation {
    pub(super) fn find(dir: Option<&Path>) -> Result<Self, Error> {
        let signs = ["/lib/systemd/system/nsn-node.service", "/run/systemd/system"];
        if dir.is_some() || !signs.iter().all(|path| Path::new(path).exists()) {
            return Ok(Self::Folder(path::absolute(dir.unwrap_or("nsn".as_ref()))?));
        }
        match geteuid().is_root() {
            true => Ok(Self::Package),
            false => Err(Error::Argument(
                "only root can set up the package's service: use sudo, or --dir".into(),
            )),
        }
    }

    pub(super) fn file(&self, name: &str) -> PathBuf {
        match self {
            Self::Package => Path::new("/etc/nsn-node").join(name),
            Self::Folder(dir) => dir.join(name),
        }
    }

    /// The node's base path.
    pub(super) fn data(&self) -> PathBuf {
        match self {
            Self::Package => "/var/lib/nsn-node".into(),
            Self::Folder(dir) => dir.join("data"),
        }
    }

    /// How the node runs, for its operator.
    pub(super) fn describe(&self) -> String {
        match self {
            Self::Package => {
                "started the service nsn-node; its settings are in /etc/nsn-node".into()
            }
            Self::Folder(dir) => format!(
                "started the node in the background; {0} has its settings and log. After a reboot, run {0}/start",
                dir.display()
            ),
        }
    }

    /// The text of the chain's specification, if there is one.
    pub(super) fn specification(&self) -> Result<Option<String>, Error> {
        read(&self.file("chain.json"))
    }

    /// The text of one of its files; empty if that does not exist.
    pub(super) fn text(&self, name: &str) -> Result<String, Error> {
        Ok(read(&self.file(name))?.unwrap_or_default())
    }

    pub(super) fn write_specification(&self, text: &str) -> Result<(), Error> {
        write(&self.file("chain.json"), text, 0o644)
    }

    pub(super) fn chain(&self) -> Result<Specification, Error> {
        chain_spec::from_file(&self.file("chain.json")).map_err(Error::Argument)
    }

    /// The error for a chain that has `difference`. A chain is never replaced, since its keys and films would be lost.
    pub(super) fn other_chain(&self, difference: &str) -> Error {
        Error::Argument(format!(
            "{} is a chain with {difference}. To give that one up, stop the node, and remove this file and what is in {}",
            self.file("chain.json").display(),
            self.data().display()
        ))
    }

    /// The PeerId of the node. Creates its key if it has none.
    pub(super) fn peer_id(&self) -> Result<String, Error> {
        let file = network_key_file(Some(&self.data()), self.chain()?.id());
        let is_new = !file.exists();
        let identity = nsn_p2p::Identity::from_secret(network_key(&file)?);
        if is_new {
            self.hand_over_keys()?;
        }
        Ok(identity.map_err(|error| Error::Argument(error.to_string()))?.peer_id().to_string())
    }

    /// Gives the service's user the keys that root has created.
    fn hand_over_keys(&self) -> Result<(), Error> {
        let chains = self.data().join("chains");
        match self {
            Self::Package if chains.exists() => {
                run("chown", &["-R", &format!("{SERVICE}:"), &chains.to_string_lossy()])
            }
            _ => Ok(()),
        }
    }

    /// Changes the settings file, and returns whether that made a difference.
    pub(super) fn edit_settings(
        &self,
        edit: impl FnOnce(&str) -> Result<String, Error>,
    ) -> Result<bool, Error> {
        let file = self.file("nsn.toml");
        let old = read(&file)?.unwrap_or_default();
        let new = edit(&old)?;
        if new != old {
            write(&file, &new, 0o644)?;
        }

        let args =
            nsn_service::Args { nsn_config: Some(file.clone()), ..nsn_service::Args::default() };
        if let Err(error) = nsn_service::EffectiveSettings::resolve(&args) {
            write(&file, &old, 0o644)?;
            return Err(Error::Argument(error.to_string()));
        }
        Ok(new != old)
    }

    pub(super) fn has_option(&self, option: &str) -> Result<bool, Error> {
        Ok(with_option(&self.text("options")?, option).is_none())
    }

    /// Adds an option of the command line, and returns whether it is new.
    pub(super) fn add_option(&self, option: &str) -> Result<bool, Error> {
        let file = self.file("options");
        let new = with_option(&read(&file)?.unwrap_or_default(), option);
        new.map_or(Ok(false), |text| write(&file, &text, 0o644).map(|()| true))
    }

    /// Starts the node, after stopping it if it runs, and waits until it answers.
    pub(super) async fn restart(&self) -> Result<(), Error> {
        self.hand_over_keys()?;
        let mut process = None;
        match self {
            Self::Package => {
                run("systemctl", &["enable", SERVICE])?;
                run("systemctl", &["restart", SERVICE])?;
            }
            Self::Folder(dir) => {
                stop(dir).await?;
                process = Some(start(dir)?);
            }
        }

        let deadline = Instant::now() + TIMEOUT;
        while running_peer().await.is_none() {
            if process.as_mut().is_some_and(|it| !matches!(it.try_wait(), Ok(None))) {
                let log = self.text("node.log")?;
                let reason = log.lines().last().unwrap_or_default();
                return Err(Error::Argument(format!("the node has ended at its start: {reason}")));
            }
            if Instant::now() > deadline {
                return Err(Error::Argument(
                    "the node does not answer at port 9944: see its log".into(),
                ));
            }
            sleep(INTERVAL).await;
        }
        Ok(())
    }
}

/// Writes the script `start`, and runs it in a process group of its own, which Ctrl-C does not reach.
fn start(dir: &Path) -> Result<Child, Error> {
    let program = std::env::current_exe()?;
    let script = format!(
        r#"#!/bin/sh
# Runs this folder's node. The file `options` can set NSN_OPTIONS to further options.
cd "$(dirname "$0")" || exit
[ ! -e options ] || . ./options
echo $$ >node.pid
exec {} --chain chain.json --base-path data --nsn-config nsn.toml $NSN_OPTIONS
"#,
        quoted(&program.to_string_lossy())
    );
    write(&dir.join("start"), &script, 0o755)?;

    let log = File::options().create(true).append(true).open(dir.join("node.log"))?;
    let mut command = Command::new("sh");
    command.arg(dir.join("start")).stdin(Stdio::null()).stdout(log.try_clone()?).stderr(log);
    Ok(command.process_group(0).spawn()?)
}

/// Stops the node of a folder if it runs.
async fn stop(dir: &Path) -> Result<(), Error> {
    let number = read(&dir.join("node.pid"))?.and_then(|text| text.trim().parse::<u32>().ok());
    let pid = number.and_then(|number| Pid::from_raw(number.try_into().ok()?));
    // After a reboot, the number belongs to another process.
    let process = PathBuf::from(format!("/proc/{}", number.unwrap_or_default()));
    let is_running = || {
        fs::read_to_string(process.join("cmdline"))
            .is_ok_and(|line| line.contains("--nsn-config\0nsn.toml"))
    };

    if let Some(pid) = pid.filter(|_| is_running()) {
        kill_process(pid, Signal::TERM).map_err(io::Error::from)?;
    }
    let deadline = Instant::now() + TIMEOUT;
    while is_running() && Instant::now() < deadline {
        sleep(INTERVAL).await;
    }

    match running_peer().await {
        Some(_) => Err(Error::Argument(
            "restart the node to apply its new settings, and repeat this command".into(),
        )),
        None => Ok(()),
    }
}

/// The text of the file `options` with one more; `None` if it has that.
fn with_option(text: &str, option: &str) -> Option<String> {
    const VARIABLE: &str = "NSN_OPTIONS=";
    let present =
        text.lines().rev().find_map(|line| line.strip_prefix(VARIABLE)).unwrap_or_default();
    let mut options: Vec<_> = present.trim().trim_matches(['"', '\'']).split_whitespace().collect();
    if options.contains(&option) {
        return None;
    }

    options.push(option);
    let others = text.lines().filter(|line| !line.starts_with(VARIABLE));
    let others: String = others.flat_map(|line| [line, "\n"]).collect();
    Some(format!("{others}{VARIABLE}\"{}\"\n", options.join(" ")))
}

fn read(file: &Path) -> Result<Option<String>, Error> {
    match fs::read(file).and_then(|bytes| text_file::decode(&bytes).map_err(io::Error::other)) {
        Ok(text) => Ok(Some(text)),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        Err(source) => Err(Error::File { path: file.display().to_string(), source }),
    }
}

/// Replaces a file atomically. It keeps its owner and permissions; a new one gets `mode`, whatever the umask is.
fn write(file: &Path, text: &str, mode: u32) -> Result<(), Error> {
    use std::os::unix::fs::{MetadataExt as _, chown};

    let old = fs::metadata(file);
    let written = json_file::replace(file, text.as_bytes()).and_then(|()| match old {
        Ok(old) => fs::set_permissions(file, old.permissions()).and(chown(
            file,
            Some(old.uid()),
            Some(old.gid()),
        )),
        Err(_) => fs::set_permissions(file, Permissions::from_mode(mode)),
    });
    written.map_err(|source| Error::File { path: file.display().to_string(), source })
}

fn run(program: &str, args: &[&str]) -> Result<(), Error> {
    let output = Command::new(program).args(args).output();
    let output = output.map_err(|source| Error::File { path: program.to_owned(), source })?;
    if output.status.success() {
        return Ok(());
    }
    let reason = String::from_utf8_lossy(&output.stderr).trim().replace('\n', " ");
    Err(Error::Argument(format!("`{program} {}` has failed: {reason}", args.join(" "))))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn option_is_added_once() {
        let text = with_option("# such as --validator\nNSN_OPTIONS=\"--name one\"", "--validator")
            .unwrap();
        assert_eq!(text, "# such as --validator\nNSN_OPTIONS=\"--name one --validator\"\n");
        assert_eq!(with_option(&text, "--validator"), None);
    }
}
