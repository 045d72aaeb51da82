//! `key generate`, `key address`, `key inspect` and `key insert`.

use std::{
    fs::{self, OpenOptions},
    io::{self, Write as _},
    os::unix::fs::OpenOptionsExt as _,
    path::{Path, PathBuf},
    str::FromStr as _,
};

use clap::Args;
use nsn_base::{input::parse_hex, json_file};
use nsn_client::{network::read_signer, print_as, secret::Input};
use sc_cli::{
    CryptoScheme, CryptoSchemeFlag, GenerateCmd, KeystoreParams, NetworkSchemeFlag, OutputType,
    OutputTypeFlag, SharedParams, SubstrateCli,
    utils::{pair_from_suri, print_from_public, print_from_uri, read_uri},
    with_crypto_scheme,
};
use sc_service::{BasePath, KeystoreContainer, config::KeystoreConfig};
use sp_core::{
    ByteArray as _, Pair as _,
    crypto::{ExposeSecret as _, KeyTypeId, SecretString, SecretUri, Ss58Codec, key_types},
    sr25519,
};

use crate::{
    chain_spec::EXECUTABLE,
    error::{application, check_home},
};

/// Schemes of the session keys. A key of another scheme would never sign anything.
const SESSION_KEYS: [(KeyTypeId, CryptoScheme); 3] = [
    (key_types::AURA, CryptoScheme::Sr25519),
    (key_types::GRANDPA, CryptoScheme::Ed25519),
    (key_types::IM_ONLINE, CryptoScheme::Sr25519),
];

/// `key generate`.
#[derive(Debug, Args)]
pub struct Generate {
    /// Write the account to this new file, which only its owner can read, and print the address
    /// [default: print everything].
    #[arg(
        long,
        visible_alias = "key-file",
        value_name = "FILE",
        conflicts_with_all = [
            "words", "network", "output_type", "scheme", "keystore_path", "password",
            "password_filename", "password_interactive",
        ]
    )]
    file: Option<PathBuf>,

    /// The SDK's options.
    #[command(flatten)]
    print: GenerateCmd,

    /// Print JSON.
    #[arg(long, conflicts_with = "output_type")]
    json: bool,
}

/// `key address`.
#[derive(Debug, Args)]
pub struct Address {
    /// Key file of the account, or - for standard input.
    file: PathBuf,

    /// Print JSON.
    #[arg(long)]
    json: bool,
}

/// `key inspect`.
#[derive(Debug, Args)]
pub struct Inspect {
    /// A file with a secret phrase, a seed or the JSON of `key generate`; or a secret URI, an SS58
    /// address, or a public key in hexadecimal with --public [default: asks for a secret URI].
    uri: Option<String>,

    /// The argument is a public key in hexadecimal.
    #[arg(long)]
    public: bool,

    /// Password and keystore.
    #[command(flatten)]
    keystore_params: KeystoreParams,

    /// Address format.
    #[command(flatten)]
    network_scheme: NetworkSchemeFlag,

    /// Output format.
    #[command(flatten)]
    output_scheme: OutputTypeFlag,

    /// Scheme.
    #[command(flatten)]
    crypto_scheme: CryptoSchemeFlag,

    /// Fail unless the secret URI without its derivation path has this public key: an SS58 address, or
    /// `0x` and hexadecimal digits.
    #[arg(long, value_name = "PUBLIC_KEY", conflicts_with = "public")]
    expect_public: Option<String>,

    /// Print JSON.
    #[arg(long, conflicts_with = "output_type")]
    json: bool,
}

/// `key insert`.
#[derive(Debug, Args)]
pub struct Insert {
    /// A file with a secret phrase, a seed or the JSON of `key generate`; or a secret URI [default:
    /// asks for a secret URI].
    #[arg(long)]
    suri: Option<String>,

    /// Type of the key: `aura` (blocks), `gran` (finality) or `imon` (audit reports).
    #[arg(long)]
    key_type: String,

    /// Base path and chain of the node.
    #[command(flatten)]
    shared_params: SharedParams,

    /// Password and keystore.
    #[command(flatten)]
    keystore_params: KeystoreParams,

    /// Scheme of the key [default: that of the type].
    #[arg(long, value_enum, ignore_case = true)]
    scheme: Option<CryptoScheme>,
}

impl Generate {
    pub(super) fn run(&self) -> sc_cli::Result<()> {
        let Some(file) = &self.file else {
            let mut print = self.print.clone();
            if self.json {
                print.output_scheme.output_type = OutputType::Json;
            }
            return print.run();
        };
        let address = create_account(file)?;
        Ok(print_as(self.json, serde_json::json!({ "ss58Address": address }), &address)?)
    }
}

/// Writes a new account to a new file, in the format of `--output-type json`. Returns its address.
fn create_account(file: &Path) -> sc_cli::Result<String> {
    let (pair, phrase, seed) = sr25519::Pair::generate_with_phrase(None);
    let public_key = format!("0x{}", hex::encode(pair.public()));
    let address = nsn_runtime::AccountId::from(pair.public()).to_ss58check();
    let account = serde_json::json!({
        "secretPhrase": phrase,
        "secretSeed": format!("0x{}", hex::encode(seed)),
        "publicKey": public_key,
        "accountId": public_key,
        "ss58Address": address,
    });
    let created = OpenOptions::new().write(true).create_new(true).mode(0o600).open(file);
    let written = created.and_then(|mut new| {
        // An incomplete file would be taken for a key that must not be replaced.
        let written = writeln!(new, "{account:#}").and_then(|()| json_file::sync(file));
        written.inspect_err(|_| drop(fs::remove_file(file)))
    });
    written.map_err(|error| {
        let text = match error.kind() {
            io::ErrorKind::AlreadyExists => {
                "it exists, and a key is never replaced; choose another name".to_owned()
            }
            _ => error.to_string(),
        };
        sc_cli::Error::Input(format!("cannot create the key file {}: {text}", file.display()))
    })?;
    Ok(address)
}

impl Address {
    pub(super) fn run(&self) -> sc_cli::Result<()> {
        let signer = read_signer(&self.file).map_err(application)?;
        let address = signer.account().to_ss58check();
        Ok(print_as(self.json, serde_json::json!({ "ss58Address": address }), &address)?)
    }
}

impl Inspect {
    pub(super) fn run(&self) -> sc_cli::Result<()> {
        let scheme = self.crypto_scheme.scheme;
        let network = self.network_scheme.network;
        let output = if self.json { OutputType::Json } else { self.output_scheme.output_type };
        let input = read(self.uri.as_deref())?;
        if self.public {
            return with_crypto_scheme!(scheme, print_from_public(&input.text, network, output));
        }
        let is_address = with_crypto_scheme!(scheme, is_address(&input.text));
        let uri = if is_address { input.text } else { input.secret().map_err(application)?.uri };
        let password = self.keystore_params.read_password()?;
        if let Some(expected) = &self.expect_public {
            with_crypto_scheme!(scheme, expect_public(expected, &uri, password.as_ref()))?;
        }
        with_crypto_scheme!(scheme, print_from_uri(&uri, password, network, output));
        Ok(())
    }
}

/// Reads the file that the argument names, the argument itself, or the terminal.
fn read(argument: Option<&str>) -> sc_cli::Result<Input> {
    match argument {
        Some(argument) => Input::from_argument(argument),
        None => Input::from_argument(&read_uri(None)?),
    }
    .map_err(application)
}

/// Whether the text is a public key in SS58, perhaps with a derivation path.
fn is_address<P: sp_core::Pair>(text: &str) -> bool {
    // The SDK completes other texts with a publicly known address.
    text.starts_with(|c: char| c.is_ascii_alphanumeric())
        && P::Public::from_string_with_version(text).is_ok()
}

/// Checks the public key of a secret URI without its derivation path.
fn expect_public<P: sp_core::Pair>(
    expected: &str,
    uri: &str,
    password: Option<&SecretString>,
) -> sc_cli::Result<()> {
    let invalid = |_| sc_cli::Error::Input("--expect-public needs a secret URI".to_owned());
    let secret = SecretUri::from_str(uri).map_err(invalid)?;
    let password = password.or(secret.password.as_ref()).map(|text| text.expose_secret().as_str());
    let public = P::from_string(secret.phrase.expose_secret(), password).map(|pair| pair.public());
    let public = public.map_err(invalid)?;
    let wanted = match expected.strip_prefix("0x") {
        Some(digits) => {
            parse_hex(digits, P::Public::LEN).ok().and_then(|key| P::Public::from_slice(&key).ok())
        }
        None => P::Public::from_string_with_version(expected).ok().map(|(key, _)| key),
    };
    if wanted.is_some_and(|wanted| wanted == public) {
        return Ok(());
    }
    Err(sc_cli::Error::Input(format!("Expected public ({expected}) key does not match.")))
}

impl Insert {
    pub(super) fn run(&self, cli: &impl SubstrateCli) -> sc_cli::Result<()> {
        let key_type = KeyTypeId::try_from(self.key_type.as_str())
            .map_err(|()| sc_cli::Error::KeyTypeInvalid)?;
        let scheme = self.scheme(key_type)?;
        let uri = read(self.suri.as_deref())?.secret().map_err(application)?.uri;
        let folder = match &self.keystore_params.keystore_path {
            Some(_) => PathBuf::new(),
            None => {
                let shared = &self.shared_params;
                let default = || check_home().map(|()| BasePath::from_project("", "", EXECUTABLE));
                let base = shared.base_path()?.map_or_else(default, Ok)?;
                base.config_dir(cli.load_spec(&shared.chain_id(shared.is_dev()))?.id())
            }
        };
        let config = self.keystore_params.keystore_config(&folder)?;
        let password = match &config {
            KeystoreConfig::Path { password, .. } => password.clone(),
            KeystoreConfig::InMemory => None,
        };
        let public = with_crypto_scheme!(scheme, public_key(&uri, password))?;
        let keystore = KeystoreContainer::new(&config)?.keystore();
        let inserted = keystore.insert(key_type, &uri, &public);
        inserted.map_err(|()| sc_cli::Error::KeystoreOperation)?;
        // The SDK does not sync them.
        config.path().map_or(Ok(()), |folder| Ok(json_file::sync_files(folder)?))
    }

    /// The scheme of the key type, or else the given one.
    fn scheme(&self, key_type: KeyTypeId) -> sc_cli::Result<CryptoScheme> {
        let name = &self.key_type;
        let own = SESSION_KEYS.iter().find(|(known, _)| *known == key_type);
        let own = own.map(|(_, scheme)| *scheme);
        match (own, self.scheme) {
            (Some(own), Some(given)) if own != given => Err(sc_cli::Error::Input(format!(
                "a {given:?} key of type {name} would never be used, since the chain has {own:?} keys of this type; leave out --scheme"
            ))),
            (Some(scheme), _) | (None, Some(scheme)) => Ok(scheme),
            (None, None) => Err(sc_cli::Error::Input(format!(
                "the scheme of keys of type {name} is not known: pass --scheme, or check the type; a validator has keys of types aura, gran and imon"
            ))),
        }
    }
}

fn public_key<P: sp_core::Pair>(
    uri: &str,
    password: Option<SecretString>,
) -> sc_cli::Result<Vec<u8>> {
    Ok(pair_from_suri::<P>(uri, password)?.public().to_raw_vec())
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;
    use crate::cli::{Cli, Subcommand};

    fn run(args: &[&str]) -> Result<(), String> {
        let cli = Cli::from_iter([&["nsn-node", "key"], args].concat());
        let Some(Subcommand::Key(command)) = &cli.subcommand else { panic!("{args:?}") };
        command.run(&cli).map_err(|error| error.to_string())
    }

    #[test]
    fn generated_account_is_private_and_never_replaced() {
        let folder = tempfile::tempdir().unwrap();
        let file = folder.path().join("account");
        let path = file.to_str().unwrap();
        run(&["generate", "--file", path]).unwrap();
        let account = fs::read(&file).unwrap();
        let mode = std::os::unix::fs::MetadataExt::mode(&fs::metadata(&file).unwrap());
        assert_eq!(mode & 0o777, 0o600);
        let error = run(&["generate", "--file", path]).unwrap_err();
        assert!(error.contains(path) && error.contains("never replaced"), "{error}");
        assert_eq!(fs::read(&file).unwrap(), account);

        let fields: serde_json::Value = serde_json::from_slice(&account).unwrap();
        let address = fields["ss58Address"].as_str().unwrap();
        run(&["inspect", path, "--expect-public", address]).unwrap();
        run(&["inspect", address]).unwrap();
        run(&["inspect", "--public", fields["publicKey"].as_str().unwrap()]).unwrap();
        run(&["inspect", "//Alice", "--expect-public", address]).unwrap_err();
    }

    #[test]
    fn missing_key_file_is_an_error() {
        let keystore = tempfile::tempdir().unwrap();
        let store = keystore.path().to_str().unwrap();
        let insert = ["insert", "--key-type", "aura", "--keystore-path", store, "--suri"];
        for missing in ["/no/such/file", "no/such/file", "no-such-file", ""] {
            let error = run(&["inspect", missing]).unwrap_err();
            assert!(error.contains("names no file"), "{error}");
            run(&[&insert[..], &[missing]].concat()).unwrap_err();
        }
        assert_eq!(fs::read_dir(store).unwrap().count(), 0);
    }

    #[test]
    fn session_key_gets_the_scheme_of_its_type() {
        let keystore = tempfile::tempdir().unwrap();
        let store = keystore.path().to_str().unwrap();
        let insert = |args: &[&str]| {
            run(&[&["insert", "--keystore-path", store, "--suri", "//Alice", "--key-type"], args]
                .concat())
        };
        let error = insert(&["gran", "--scheme", "sr25519"]).unwrap_err();
        assert!(error.contains("Ed25519"), "{error}");
        insert(&["what"]).unwrap_err();
        assert_eq!(fs::read_dir(store).unwrap().count(), 0);
        insert(&["gran"]).unwrap();
        insert(&["aura", "--scheme", "sr25519"]).unwrap();
        let alice = sp_keyring::Ed25519Keyring::Alice.public();
        let file = keystore.path().join(format!("6772616e{}", hex::encode(alice)));
        assert_eq!(fs::read_to_string(file).unwrap(), "\"//Alice\"");
    }
}
