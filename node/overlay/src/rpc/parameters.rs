//! Refuses parameters that a method does not have. `jsonrpsee` ignores them, so a misspelt one
//! would silently mean its default.

use std::{borrow::Cow, collections::BTreeMap, sync::Arc};

use futures::{FutureExt as _, future, future::BoxFuture};
use jsonrpsee::{
    Extensions, MethodCallback, MethodResponse, RpcModule,
    core::RegisterMethodError,
    types::{ErrorObject, ErrorObjectOwned, Id, Params, error::INVALID_PARAMS_CODE},
};
use nsn_base::input::shorten;
use serde::de::IgnoredAny;

use super::openrpc::{Document, Method};

/// Makes the described methods of `module` refuse unknown parameters.
///
/// # Errors
/// If a method cannot be replaced, which does not happen.
pub(super) fn refuse_unknown(
    module: &mut RpcModule<()>,
    document: &Document,
) -> Result<(), RegisterMethodError> {
    for method in document.methods() {
        if let Some(callback) = module.remove_method(method.name) {
            module.verify_and_insert(method.name, checked(callback, Signature::of(method)))?;
        }
    }
    Ok(())
}

/// `callback`, which is called only if the method has the parameters of the call.
fn checked(callback: MethodCallback, method: Signature) -> MethodCallback {
    match callback {
        MethodCallback::Async(call) => {
            MethodCallback::Async(Arc::new(move |id, params, connection, limit, extensions| {
                match method.check(&params) {
                    Ok(()) => call(id, params, connection, limit, extensions),
                    Err(error) => refused(id, error, extensions),
                }
            }))
        }
        MethodCallback::Subscription(call) => {
            MethodCallback::Subscription(Arc::new(move |id, params, sink, state, extensions| {
                match method.check(&params) {
                    Ok(()) => call(id, params, sink, state, extensions),
                    Err(error) => refused(id, error, extensions),
                }
            }))
        }
        // `jsonrpsee` itself is strict with methods that end a subscription, and all others are
        // asynchronous.
        MethodCallback::Sync(_) | MethodCallback::Unsubscription(_) => callback,
    }
}

/// The answer to a call that is refused before it reaches its method.
pub fn refused(
    id: Id<'_>,
    error: ErrorObjectOwned,
    extensions: Extensions,
) -> BoxFuture<'static, MethodResponse> {
    future::ready(MethodResponse::error(id, error).with_extensions(extensions)).boxed()
}

/// Parameters that were passed by name, without their values.
type Named<'a> = BTreeMap<Cow<'a, str>, IgnoredAny>;

/// Name and parameters of a method.
struct Signature {
    method: &'static str,
    parameters: Vec<&'static str>,
}

impl Signature {
    fn of(method: &Method) -> Self {
        let parameters = method.parameters.iter().map(|parameter| parameter.name).collect();
        Self { method: method.name, parameters }
    }

    /// Checks number and names of the parameters of a call.
    fn check(&self, passed: &Params<'_>) -> Result<(), ErrorObjectOwned> {
        let Self { method, parameters } = self;
        let json = passed.as_str().unwrap_or_default();
        let refusal = if passed.is_object() {
            let named = serde_json::from_str::<Named<'_>>(json).unwrap_or_default();
            let unknown = named.keys().map(|name| shorten(name)).find(|name| !self.has(name));
            unknown.map(|name| match self.nearest(&name) {
                Some(nearest) => {
                    format!("{method} has no parameter {name:?}; the nearest one is {nearest:?}")
                }
                None => format!("{method} has no parameter {name:?}; it has none"),
            })
        } else {
            // Some clients fill up with nulls.
            let passed = serde_json::from_str::<Vec<Option<IgnoredAny>>>(json).unwrap_or_default();
            let passed = passed.iter().rposition(Option::is_some).map_or(0, |last| last + 1);
            (passed > parameters.len()).then(|| {
                let known = if parameters.is_empty() { "none" } else { &parameters.join(", ") };
                format!("{method} was called with {passed} parameters; it has {known}")
            })
        };
        match refusal {
            Some(text) => Err(ErrorObject::owned(INVALID_PARAMS_CODE, text, None::<()>)),
            None => Ok(()),
        }
    }

    /// Whether the method has this parameter. `jsonrpsee` accepts names in snake case and in lower
    /// camel case.
    fn has(&self, name: &str) -> bool {
        let mut snake_case = String::new();
        for letter in name.chars() {
            if letter.is_ascii_uppercase() {
                snake_case.push('_');
            }
            snake_case.push(letter.to_ascii_lowercase());
        }
        self.parameters.contains(&snake_case.as_str())
    }

    /// The parameter with the most similar name.
    fn nearest(&self, name: &str) -> Option<&'static str> {
        let name = name.to_ascii_lowercase();
        let similarity = |parameter: &str| strsim::jaro(parameter, &name);
        self.parameters.iter().copied().max_by(|a, b| similarity(a).total_cmp(&similarity(b)))
    }
}

#[cfg(test)]
mod tests {
    use jsonrpsee::{
        core::{RpcResult, async_trait},
        proc_macros::rpc,
    };
    use serde_json::Value;

    use super::*;
    use crate::documented;

    documented! {
        #[rpc(server)]
        pub trait TestApi {
            /// Returns its parameters.
            #[method(name = "echo")]
            async fn echo(&self, content_id: String, limit: Option<u32>) -> RpcResult<String>;

            /// Has no parameters.
            #[method(name = "none")]
            async fn none(&self) -> RpcResult<()>;
        }
    }

    struct Test;

    #[async_trait]
    impl TestApiServer for Test {
        async fn echo(&self, content_id: String, limit: Option<u32>) -> RpcResult<String> {
            Ok(format!("{content_id} {limit:?}"))
        }

        async fn none(&self) -> RpcResult<()> {
            Ok(())
        }
    }

    /// Result or error message of a call.
    async fn call(method: &str, params: &str) -> String {
        let mut module = RpcModule::new(());
        module.merge(Test.into_rpc()).unwrap();
        let mut document = Document::new();
        describe(&mut document);
        refuse_unknown(&mut module, &document).unwrap();
        let request =
            format!(r#"{{"jsonrpc":"2.0","id":1,"method":"{method}","params":{params}}}"#);
        let (response, _) = module.raw_json_request(&request, 1).await.unwrap();
        let response: Value = serde_json::from_str(&response).unwrap();
        if response["error"]["code"] == INVALID_PARAMS_CODE {
            return response["error"]["message"].as_str().unwrap().to_owned();
        }
        response["result"].to_string()
    }

    #[tokio::test]
    async fn parameters_are_accepted_by_position_and_name() {
        for params in [
            r#"["a", 1]"#,
            r#"{"content_id": "a", "limit": 1}"#,
            r#"{"limit": 1, "contentId": "a"}"#,
        ] {
            assert_eq!(call("echo", params).await, r#""a Some(1)""#, "{params}");
        }
        assert_eq!(call("echo", r#"{"content_id": "a"}"#).await, r#""a None""#);
        for params in ["[]", "[null]", "{}", "null"] {
            assert_eq!(call("none", params).await, "null", "{params}");
        }
    }

    #[tokio::test]
    async fn unknown_parameters_are_refused_by_name() {
        let refused = call("echo", r#"{"content_id": "a", "Limit": 1}"#).await;
        assert_eq!(refused, r#"echo has no parameter "Limit"; the nearest one is "limit""#);
        let refused = call("echo", r#"["a", 1, 2]"#).await;
        assert_eq!(refused, "echo was called with 3 parameters; it has content_id, limit");
        let refused = call("none", r#"{"limit": 1}"#).await;
        assert_eq!(refused, r#"none has no parameter "limit"; it has none"#);
    }
}
