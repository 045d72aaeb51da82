//! Reads the texts in calls of the SDK's methods with this node's parsers, before the SDK does.
//!
//! The SDK decodes base58 of any length, which takes minutes for 1 MB. Its parser of hexadecimal bytes counts white
//! space as digits, and so yields other bytes than it was given.

use std::sync::Arc;

use jsonrpsee::{
    MethodCallback, MethodResponse, Methods,
    types::{ErrorObject, ErrorObjectOwned, Params, error::INVALID_PARAMS_CODE},
};
use nsn_base::input::{
    MultiaddrError, is_spaced_hex, parse_multiaddr, parse_padded_hex, parse_peer,
};
use nsn_overlay::extension::refused;
use nsn_primitives::parse_account;
use sc_rpc_api::system::error::Error as SystemError;
use serde_json::{Deserializer, Value};

/// Maximum length of a CID, in bytes. In base 2, its longest form, one has 300.
const MAX_CID_LEN: usize = 1024;

/// Maximum length of log directives, of a secret URI and of the filters of a trace, in bytes. A filter of 8,000 storage
/// keys fits. Only unsafe methods take these texts.
const MAX_TEXT_LEN: usize = 512 << 10;

/// The SDK's groups of methods that take bytes or hashes.
const GROUPS_WITH_BYTES: [&str; 11] = [
    "archive",
    "author",
    "chain",
    "chainHead",
    "childstate",
    "offchain",
    "payment",
    "state",
    "system",
    "transaction",
    "transactionWatch",
];

/// Checks a text among the parameters of a call. Returns what the SDK gets in its place, if that differs.
type Reader = fn(&str) -> Result<Option<String>, ErrorObjectOwned>;

/// A copy of `methods` in which those of the SDK refuse a text that is too long before they decode it, and read
/// accounts, peers and hexadecimal bytes as the services' methods do. All other methods stay as they are.
///
/// Give it the methods that you add to a public server, such as those of `substrate-frame-rpc-system`.
pub fn check_sdk_input(methods: &Methods) -> Methods {
    let mut checked = Methods::new();
    for (name, callback) in methods.method_names().filter_map(|it| methods.method_with_name(it)) {
        let callback = match reader_of(name) {
            Some(reader) => with_reader(callback.clone(), reader),
            None => callback.clone(),
        };
        // Only a name that occurs twice is refused.
        let _ = checked.verify_and_insert(name, callback);
    }
    checked
}

fn reader_of(method: &str) -> Option<Reader> {
    Some(match method {
        "account_nextIndex" | "system_accountNextIndex" => read_account,
        "system_addReservedPeer" => read_multiaddr,
        "system_removeReservedPeer" => read_peer,
        "bitswap_v1_get" => |text| check_len(text, MAX_CID_LEN),
        "state_traceBlock" | "system_addLogFilter" => |text| check_len(text, MAX_TEXT_LEN),
        "author_hasKey" | "author_insertKey" => read_key,
        _ if GROUPS_WITH_BYTES.contains(&method.split_once('_')?.0) => read_bytes,
        _ => return None,
    })
}

fn read_account(text: &str) -> Result<Option<String>, ErrorObjectOwned> {
    parse_account(text).map(|account| Some(account.to_string())).map_err(invalid)
}

/// Only the length is checked here, since the SDK has another version of libp2p.
fn read_multiaddr(text: &str) -> Result<Option<String>, ErrorObjectOwned> {
    match parse_multiaddr(text) {
        Err(error @ MultiaddrError::TooLong(_)) => Err(invalid_peer(error)),
        _ => Ok(Some(text.trim().to_owned())),
    }
}

fn read_peer(text: &str) -> Result<Option<String>, ErrorObjectOwned> {
    parse_peer(text).map(|peer| Some(peer.to_string())).map_err(invalid_peer)
}

/// Reads bytes only after `0x`, since a secret phrase such as "add face beef …" may consist of digits.
fn read_key(text: &str) -> Result<Option<String>, ErrorObjectOwned> {
    check_len(text, MAX_TEXT_LEN)?;
    if text.trim_start().starts_with("0x") { read_bytes(text) } else { Ok(None) }
}

/// Leaves a text without white space to the SDK, which reads it correctly and in linear time.
fn read_bytes(text: &str) -> Result<Option<String>, ErrorObjectOwned> {
    if !is_spaced_hex(text) {
        return Ok(None);
    }
    let bytes = parse_padded_hex(text).map_err(invalid)?;
    Ok(Some(sp_core::bytes::to_hex(&bytes, false)))
}

fn check_len(text: &str, max: usize) -> Result<Option<String>, ErrorObjectOwned> {
    match text.len() {
        len if len > max => {
            Err(invalid(format!("it has {len} bytes, but at most {max} are allowed")))
        }
        _ => Ok(None),
    }
}

fn invalid(cause: impl std::fmt::Display) -> ErrorObjectOwned {
    ErrorObject::owned(INVALID_PARAMS_CODE, format!("invalid parameter: {cause}"), None::<()>)
}

/// The error with the code that the SDK has for a wrong peer.
fn invalid_peer(cause: impl std::fmt::Display) -> ErrorObjectOwned {
    SystemError::MalformattedPeerArg(cause.to_string()).into()
}

/// `callback`, which gets the parameters as `reader` has read them.
fn with_reader(callback: MethodCallback, reader: Reader) -> MethodCallback {
    match callback {
        MethodCallback::Sync(call) => {
            MethodCallback::Sync(Arc::new(move |id, params, limit, extensions| {
                match read_params(params, reader) {
                    Ok(params) => call(id, params, limit, extensions),
                    Err(error) => MethodResponse::error(id, error).with_extensions(extensions),
                }
            }))
        }
        MethodCallback::Async(call) => {
            MethodCallback::Async(Arc::new(move |id, params, connection, limit, extensions| {
                match read_params(params, reader) {
                    Ok(params) => call(id, params, connection, limit, extensions),
                    Err(error) => refused(id, error, extensions),
                }
            }))
        }
        MethodCallback::Subscription(call) => {
            MethodCallback::Subscription(Arc::new(move |id, params, sink, state, extensions| {
                match read_params(params, reader) {
                    Ok(params) => call(id, params, sink, state, extensions),
                    Err(error) => refused(id, error, extensions),
                }
            }))
        }
        // `jsonrpsee` only looks the id up.
        MethodCallback::Unsubscription(_) => callback,
    }
}

fn read_params(params: Params<'_>, reader: Reader) -> Result<Params<'_>, ErrorObjectOwned> {
    let rewritten = read_texts(params.as_str().unwrap_or_default(), reader)?;
    Ok(rewritten.map_or(params, |json| Params::new(Some(&json)).into_owned()))
}

/// Gives each text value in `json` to `reader`. Returns the new JSON if a text was replaced.
///
/// It builds no tree of values, which would take 16 times the memory of a request full of small numbers.
fn read_texts(json: &str, reader: Reader) -> Result<Option<String>, ErrorObjectOwned> {
    let mut rewritten: Option<String> = None;
    // The end of `json` that is not in `rewritten` yet, and the end that is not read yet.
    let mut uncopied = json;
    let mut unread = json;

    while let Some(start) = unread.find('"') {
        let literal = unread.split_at(start).1;
        let mut texts = Deserializer::from_str(literal).into_iter::<String>();
        let text = texts.next().transpose().map_err(invalid)?.unwrap_or_default();
        unread = literal.split_at(texts.byte_offset()).1;

        let is_name = unread.trim_start().starts_with(':');
        if !is_name && let Some(replacement) = reader(&text)? {
            let before = uncopied.split_at(uncopied.len() - literal.len()).0;
            rewritten
                .get_or_insert_default()
                .extend([before, &Value::from(replacement).to_string()]);
            uncopied = unread;
        }
    }
    Ok(rewritten.map(|beginning| beginning + uncopied))
}

#[cfg(test)]
mod tests {
    use jsonrpsee::RpcModule;
    use proptest::prelude::*;
    use serde_json::json;

    use super::*;

    const ALICE: &str = "5GrwvaEF5zXb26Fz9rcQpDWS57CtERHpNehXCPcNoHGKutQY";

    /// The response of a method that returns its parameters.
    async fn echo(method: &'static str, params: Value) -> Value {
        let mut module = RpcModule::new(());
        module.register_method(method, |params, (), _| params.parse::<Value>()).unwrap();
        let request = json!({ "jsonrpc": "2.0", "id": 1, "method": method, "params": params });
        let checked = check_sdk_input(&module);
        let (response, _) = checked.raw_json_request(&request.to_string(), 1).await.unwrap();
        serde_json::from_str(&response).unwrap()
    }

    #[tokio::test]
    async fn sdk_gets_texts_without_white_space() {
        let passed = json!(["Core_version", "68 69\n", [{ "ab cd": "0x0a\n" }], 7]);
        let read = json!(["Core_version", "0x6869", [{ "ab cd": "0x0a" }], 7]);
        assert_eq!(echo("state_call", passed).await["result"], read);

        let passed = json!({ "account": format!(" {ALICE}\n") });
        assert_eq!(echo("account_nextIndex", passed).await["result"], json!({ "account": ALICE }));
    }

    #[tokio::test]
    async fn phrases_and_methods_of_other_groups_are_left_alone() {
        let params = json!(["test", "beef beef beef", "0x0a"]);
        assert_eq!(echo("author_insertKey", params.clone()).await["result"], params);
        assert_eq!(echo("p2p_v1_provide", params.clone()).await["result"], params);
    }

    #[tokio::test]
    async fn refusals_have_the_codes_of_the_sdk() {
        let long = "z".repeat(20_000);
        for (method, text, code) in [
            ("system_accountNextIndex", &*long, INVALID_PARAMS_CODE),
            ("bitswap_v1_get", &long, INVALID_PARAMS_CODE),
            ("system_addReservedPeer", &long, 2002),
            ("system_removeReservedPeer", &long, 2002),
            ("author_submitExtrinsic", "0x686\n", INVALID_PARAMS_CODE),
        ] {
            let response = echo(method, json!([text])).await;
            assert_eq!(response["error"]["code"], code, "{method}: {response}");
        }
    }

    proptest! {
        #[test]
        fn each_value_is_read_and_no_name(name: String, values: Vec<String>, is_pretty: bool) {
            let passed = json!({ &name: values, "number": 1 });
            let json = if is_pretty { format!("{passed:#}") } else { passed.to_string() };
            let rewritten = read_texts(&json, |text| Ok(Some(format!("{text}\"")))).unwrap();

            let read: Vec<_> = values.iter().map(|text| format!("{text}\"")).collect();
            let rewritten: Value = serde_json::from_str(&rewritten.unwrap_or(json)).unwrap();
            prop_assert_eq!(rewritten, json!({ &name: read, "number": 1 }));
        }
    }
}
