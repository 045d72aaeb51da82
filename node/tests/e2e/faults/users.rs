//! A service with a user and umask of its own, as systemd starts it, and publishers with others.

use std::{
    fs,
    os::unix::fs::{PermissionsExt as _, chown},
    path::Path,
    process::Command,
};

use serde_json::Value;

use super::{is_there, succeeds};
use crate::harness::{NODE, Node, Setup, make_file, outcome, run_program, same};

const ROOT: u32 = 0;
const SERVICE: u32 = 65_001;
const PUBLISHER: u32 = 65_002;

/// Copies the compiled runtime for the service, which would need 20 s for it in a debug build.
const COPY_CACHE: &str = r#"mkdir -p "$0/nsn-node"
cp -r "${XDG_CACHE_HOME:-$HOME/.cache}/nsn-node/wasm" "$0/nsn-node"
chown -R "$1:$1" "$0""#;

/// Compiles a Turkish and a German locale into `folder`. Returns whether that succeeded.
fn make_locales(folder: &Path) -> bool {
    ["tr_TR", "de_DE"].into_iter().all(|name| {
        let mut command = Command::new("localedef");
        command.args(["-f", "UTF-8", "-i", name]).arg(folder.join(format!("{name}.UTF-8")));
        command.status().is_ok_and(|status| status.success())
    })
}

/// The command that runs another one as this user, with a locale from the folder `locales`.
fn as_user(user: u32, umask: &str, locales: &Path, locale: &str) -> Vec<String> {
    let ids = [format!("--reuid={user}"), format!("--regid={user}")];
    let script = format!("umask {umask}; export LOCPATH=\"$0\" LC_ALL={locale}; exec \"$@\"");
    let shell = ["--clear-groups", "sh", "-c", &script, locales.to_str().unwrap()];
    let shell = shell.map(str::to_owned);
    ["setpriv".to_owned()].into_iter().chain(ids).chain(shell).collect()
}

/// Runs a command of the program, and returns its JSON output, or standard error if it fails.
async fn run(user: &[String], program: &str, node: &Node, args: &[&str]) -> Result<Value, String> {
    let words: Vec<_> = user.iter().map(String::as_str).collect();
    let options = ["--rpc-url", &node.rpc_url, "--json"];
    outcome(run_program(words[0], &[&words[1..], &[program], args, &options].concat()).await)
}

#[tokio::test(flavor = "multi_thread")]
async fn service_and_publishers_are_different_users() {
    let dir = tempfile::tempdir().unwrap();
    let probe = format!("setpriv --reuid={SERVICE} --regid={SERVICE} --clear-groups true");
    if !is_there(succeeds(&probe), "the right to change the user")
        || !is_there(make_locales(dir.path()), "the package locales")
    {
        return;
    }
    let as_user = |user, umask, locale| as_user(user, umask, dir.path(), locale);
    let allow = |path: &Path, mode| fs::set_permissions(path, fs::Permissions::from_mode(mode));
    allow(dir.path(), 0o755).unwrap();
    // Other users may not enter the folder of the build.
    let program = dir.path().join("nsn-node");
    fs::hard_link(&*NODE, &program).or_else(|_| fs::copy(&*NODE, &program).map(drop)).unwrap();
    let program = program.to_str().unwrap();
    let cache = dir.path().join("cache");
    let mut copy = Command::new("sh");
    copy.args(["-c", COPY_CACHE]).arg(&cache).arg(SERVICE.to_string()).status().unwrap();

    let [state, home] = ["Dätä des Dienstes", "Müllers Filme"].map(|name| dir.path().join(name));
    let [film, back] = ["Käse & Brot.mp4", "zurück.mp4"].map(|name| home.join(name));
    for (folder, user) in [(&state, SERVICE), (&home, PUBLISHER)] {
        fs::create_dir(folder).unwrap();
        chown(folder, Some(user), Some(user)).unwrap();
    }
    make_file(&film, 2_500_000);
    chown(&film, Some(PUBLISHER), Some(PUBLISHER)).unwrap();
    let [source, target] = [&film, &back].map(|path| path.to_str().unwrap());
    let mut setup = Setup { base: state.join("origin"), ..Setup::validator(&["--super-node"]) };
    program.clone_into(&mut setup.program);
    for (umask, locale) in [("077", "tr_TR.UTF-8"), ("027", "C")] {
        let variable = format!("XDG_CACHE_HOME={}", cache.display());
        setup.runner = ["env".to_owned(), variable].into();
        setup.runner.extend(as_user(SERVICE, umask, locale));
        let node = Node::start(&setup);
        // Only the publisher can read the film, so root copies it for the service.
        allow(&home, 0o700).unwrap();
        allow(&film, 0o600).unwrap();
        let publisher = as_user(PUBLISHER, "077", "de_DE.UTF-8");
        let publish = ["content", "publish", source];
        let refused = run(&publisher, program, &node, &publish).await.unwrap_err();
        let cure = format!("run this command as user {SERVICE} or as root");
        assert!(refused.contains(&cure), "{refused}");
        let root = as_user(ROOT, "077", "de_DE.UTF-8");
        let published = run(&root, program, &node, &publish).await.unwrap();
        let id = published["content_id"].as_str().unwrap();
        let fetched = run(&publisher, program, &node, &["content", "get", id, "-o", target]).await;
        assert!(fetched.is_ok() && same(&film, &back), "{fetched:?}");
        fs::remove_file(&back).unwrap();
        run(&root, program, &node, &["content", "remove", id]).await.unwrap();

        // The service's user can publish what it may read.
        allow(&home, 0o755).unwrap();
        allow(&film, 0o644).unwrap();
        let service = as_user(SERVICE, umask, "C");
        run(&service, program, &node, &publish).await.unwrap();
        let listed = run(&publisher, program, &node, &["content", "list"]).await.unwrap();
        assert_eq!(listed["name"], "Käse & Brot.mp4", "{listed}");
        assert!(node.stop().1.success());
    }
}
