//! Reads the settings file.

use std::{fs, io::Write as _, ops::Range, path::Path};

use nsn_base::text_file;
use serde::Deserialize as _;
use toml::de::{DeTable, DeValue, Deserializer};

use super::limits::ExplicitKeys;
use super::{
    Error, Settings,
    explain::explain,
    parse_size,
    schema::{join, tables},
};

/// The contents of a settings file.
#[derive(Default)]
pub(super) struct SettingsFile {
    pub(super) settings: Settings,
    pub(super) keys: ExplicitKeys,
}

/// Reads the file of `--nsn-config`.
pub(super) fn read(path: &Path) -> Result<SettingsFile, Error> {
    let failed = |reason: String| Error(format!("--nsn-config {}: {reason}", path.display()));
    let bytes = fs::read(path).map_err(|error| failed(error.to_string()))?;
    let settings = text_file::decode(&bytes).map_err(|error| error.to_string()).and_then(|text| {
        let text = sizes_to_numbers(text);
        let settings = DeTable::parse(&text).and_then(|mut file| {
            let retired = crate::config::retired::remove_settings(file.get_mut()).join(", ");
            if !retired.is_empty() {
                // The log has not started yet.
                let _ = writeln!(
                    std::io::stderr(),
                    "warning: these settings have no effect any more: {retired}"
                );
            }

            let paths = entries(file.get_ref(), "").into_iter().map(|entry| entry.path);
            let keys = ExplicitKeys(paths.collect());
            Ok(SettingsFile { settings: Settings::deserialize(Deserializer::from(file))?, keys })
        });
        settings.map_err(|error| explain(&text, &error))
    });
    settings.map_err(failed)
}

/// Replaces sizes such as `"20GiB"` by their number of bytes, where the setting is a number.
/// Everything else is left to the parser of the settings.
pub(super) fn sizes_to_numbers(mut text: String) -> String {
    // From the end, so that the other places stay valid.
    for (place, bytes) in sizes(&text).into_iter().rev() {
        text.replace_range(place, &bytes.to_string());
    }
    text
}

/// The places of sizes in the file, in their order, with the number of bytes. Empty if the file is
/// not valid TOML.
fn sizes(text: &str) -> Vec<(Range<usize>, u64)> {
    let (Ok(table), Ok(tables)) = (DeTable::parse(text), tables(&Settings::default())) else {
        return Vec::new();
    };
    let settings = tables.iter().flat_map(|table| &table.settings);
    let integers: Vec<&str> = settings
        .filter(|setting| setting.is_integer)
        .map(|setting| setting.path.as_str())
        .collect();
    let mut sizes: Vec<(Range<usize>, u64)> = entries(table.get_ref(), "")
        .into_iter()
        .filter(|entry| integers.contains(&entry.path.as_str()))
        .filter_map(|entry| Some((entry.value, parse_size(&entry.text?).ok()?)))
        .collect();
    sizes.sort_by_key(|(place, _)| place.start);
    sizes
}

/// A key in a settings file.
pub(super) struct Entry {
    /// Keys from the top level to this one, joined by dots.
    pub(super) path: String,
    /// Place of the key in the file, in bytes.
    pub(super) key: Range<usize>,
    /// Place of the value; of a table only that of its header.
    pub(super) value: Range<usize>,
    pub(super) is_table: bool,
    /// The value if it is a string.
    pub(super) text: Option<String>,
}

/// All keys below the table at `path`, with those of its subtables.
pub(super) fn entries(table: &DeTable<'_>, path: &str) -> Vec<Entry> {
    let mut all = Vec::new();
    for (key, value) in table {
        let path = join(path, key.get_ref());
        let inner = match value.get_ref() {
            DeValue::Table(table) => Some(entries(table, &path)),
            _ => None,
        };
        all.push(Entry {
            path,
            key: key.span(),
            value: value.span(),
            is_table: inner.is_some(),
            text: value.get_ref().as_str().map(str::to_owned),
        });
        all.extend(inner.into_iter().flatten());
    }
    all
}

#[cfg(test)]
mod tests {
    use super::*;
    use nsn_base::region::Region;

    const SETTINGS: &str = "\
# Settings of the café
relay = true
region = \"eu\"

[shards.server]
\tbytes_per_second = 5000000\t# 5 MB
[shards.cache]
capacity = \"20GiB\"
";

    fn read_bytes(bytes: &[u8]) -> Result<Settings, Error> {
        let file = tempfile::NamedTempFile::new().unwrap();
        fs::write(file.path(), bytes).unwrap();
        read(file.path()).map(|file| file.settings)
    }

    fn utf16(bytes: fn(u16) -> [u8; 2]) -> Vec<u8> {
        format!("\u{feff}{SETTINGS}").encode_utf16().flat_map(bytes).collect()
    }

    #[test]
    fn files_are_read_as_editors_save_them() {
        for (name, bytes) in [
            ("as written here", SETTINGS.into()),
            ("Windows line ends", SETTINGS.replace('\n', "\r\n").into()),
            ("old Macintosh line ends", SETTINGS.replace('\n', "\r").into()),
            ("no line end at the end", SETTINGS.trim_end().into()),
            ("byte-order mark", format!("\u{feff}{SETTINGS}").into()),
            ("UTF-16 of Windows", utf16(u16::to_le_bytes)),
            ("UTF-16, big-endian", utf16(u16::to_be_bytes)),
        ] {
            let settings = read_bytes(&bytes).unwrap_or_else(|error| panic!("{name}: {error}"));
            assert!(settings.relay, "{name}");
            assert_eq!(settings.region.as_ref().map(Region::as_str), Some("eu"), "{name}");
            assert_eq!(settings.shards.server.bytes_per_second, 5_000_000, "{name}");
            assert_eq!(settings.shards.cache.capacity, 20 << 30, "{name}");
        }
        assert!(!read_bytes(b"").unwrap().relay);
        let latin_1 = read_bytes(b"# caf\xe9\n").unwrap_err().to_string();
        assert!(latin_1.contains("line 1, column 6") && latin_1.contains("UTF-8"), "{latin_1}");
    }

    #[test]
    fn retired_settings_are_ignored_in_any_form() {
        let text = "shards.announce.queue = 1\n[overlay.dht]\nsweep = { batch = 1, rate = 7 }\n";
        assert_eq!(read_bytes(text.as_bytes()).unwrap().overlay.dht.sweep.rate, 7);
        let error = read_bytes(format!("{text}cach = 1").as_bytes()).unwrap_err().to_string();
        assert!(error.contains("line 4") && error.contains("`cache`"), "{error}");
    }

    #[test]
    fn sizes_may_be_texts_wherever_a_number_is_wanted() {
        let text = "overlay.nat.relay.server.max_circuit_bytes = '1 GiB'\n\
                    shards = { cache = { memory = \"512M\", capacity = 7 }, store.reserve = \"1G\" }\n\
                    region = \"1g\"\n";
        let settings = read_bytes(text.as_bytes()).unwrap();
        assert_eq!(settings.overlay.nat.relay.server.max_circuit_bytes, 1 << 30);
        assert_eq!(settings.shards.cache.memory, 512 << 20);
        assert_eq!(settings.shards.cache.capacity, 7);
        assert_eq!(settings.shards.store.reserve, 1 << 30);
        assert_eq!(settings.region.as_ref().map(Region::as_str), Some("1g"), "a text stays one");
    }
}
