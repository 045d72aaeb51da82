//! The check before publishing follows `scripts/media/cases.json`, as that of the npm package does. The README
//! beside that table describes its fields. Without ffmpeg on this machine, the cases that need it are left out.

#![allow(
    clippy::indexing_slicing,
    clippy::unwrap_used,
    reason = "clippy.toml allows them only in functions marked as tests, not in their helpers"
)]

use nsn_media::{Finding, check, location_patches};
use serde_json::{Value, json};
use std::{fs, io::Cursor, process::Command};

const TABLE: &str = include_str!("../../../scripts/media/cases.json");

fn assemble(parts: &Value) -> Vec<u8> {
    parts.as_array().unwrap().iter().flat_map(bytes_of).collect()
}

fn bytes_of(part: &Value) -> Vec<u8> {
    match part {
        Value::String(text) => text.chars().map(|code| u8::try_from(code).unwrap()).collect(),
        Value::Number(_) => vec![0; count(part)],
        Value::Array(_) => {
            let content = assemble(part);
            let len = u32::try_from(4 + content.len()).unwrap();
            [len.to_be_bytes().to_vec(), content].concat()
        }
        _ if part["hex"].is_string() => {
            let digits = part["hex"].as_str().unwrap().replace(' ', "");
            let byte = |at: usize| u8::from_str_radix(digits.get(at..at + 2).unwrap(), 16).unwrap();
            (0..digits.len()).step_by(2).map(byte).collect()
        }
        _ => {
            let samples = json!(["minf", ["stbl", ["stsd", 8, part["entry"]]]]);
            let media = json!(["mdia", ["mdhd", 24], ["hdlr", 8, part["track"]], samples]);
            bytes_of(&json!(["trak", ["tkhd", 84], media]))
        }
    }
}

fn count(value: &Value) -> usize {
    value.as_u64().unwrap_or(0).try_into().unwrap()
}

/// The file that ffmpeg writes; `None` if it is not installed.
fn encode(source: &str, options: &str) -> Option<Vec<u8>> {
    let dir = tempfile::tempdir().unwrap();
    let args = format!("{source} {options} file");
    let output = Command::new("ffmpeg").args(args.split(' ')).current_dir(&dir).output().ok()?;
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    Some(fs::read(dir.path().join("file")).unwrap())
}

fn file_of(source: &str, case: &Value) -> Option<Vec<u8>> {
    let mut file = match case["ffmpeg"].as_str() {
        Some(options) => encode(source, options)?,
        None => assemble(&case["parts"]),
    };
    file.truncate(file.len() - count(&case["cut"]));
    Some(file)
}

/// The bytes that the table expects after the location is removed.
fn without_location(file: &[u8], case: &Value) -> Vec<u8> {
    let mut expected = file.to_vec();
    for change in case["location"].as_array().into_iter().flatten() {
        let mark = assemble(&change["from"]);
        let bytes = assemble(&change["write"]);
        for at in (0..file.len()).filter(|at| file[*at..].starts_with(&mark)) {
            expected[at..at + bytes.len()].copy_from_slice(&bytes);
        }
    }
    expected
}

/// What not all browsers play, as the table names it.
fn uncommon(finding: Finding) -> Option<String> {
    match finding {
        Finding::Damaged | Finding::IndexAtEnd => None,
        Finding::Container { name, .. } => Some(name.to_owned()),
        Finding::Codecs { video, audio } => {
            Some(Vec::from_iter(video.into_iter().chain(audio)).join(" and "))
        }
    }
}

#[test]
fn findings_and_blanked_bytes_are_those_of_the_table() {
    let table: Value = serde_json::from_str(TABLE).unwrap();
    for case in table["cases"].as_array().unwrap() {
        let Some(mut file) = file_of(table["source"].as_str().unwrap(), case) else { continue };
        let name = &case["name"];

        let findings = check(&mut Cursor::new(&file)).unwrap();
        assert_eq!(findings.contains(&Finding::Damaged), case["damaged"] == true, "{name}");
        let named: Vec<_> = findings.into_iter().filter_map(uncommon).collect();
        assert_eq!(named, Vec::from_iter(case["uncommon"].as_str()), "{name}");

        let expected = without_location(&file, case);
        let patches = location_patches(&mut Cursor::new(&file)).unwrap();
        assert_eq!(patches.is_empty(), case["location"].is_null(), "{name}");
        for patch in patches {
            patch.apply(0, &mut file);
        }
        assert!(file == expected, "{name}");
        assert_eq!(location_patches(&mut Cursor::new(&file)).unwrap(), [], "{name}");
    }
}
