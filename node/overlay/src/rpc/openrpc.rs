//! The OpenRPC document of this node's methods, which `rpc.discover` returns.
//!
//! It follows from the declarations of the methods: [`documented`] takes their names, parameters,
//! types and comments. `node/js/openrpc.json` is a copy for readers, and for the package
//! `@nsn/types`.

use schemars::{
    JsonSchema, Schema,
    generate::{SchemaGenerator, SchemaSettings},
    transform::RecursiveTransform,
};
use serde::{Serialize, de::DeserializeOwned};
use serde_json::{Value, json};

/// Declares a group of methods for `#[rpc]`, and a function `describe` that adds them to a
/// [`Document`]. The caller imports that type.
#[doc(hidden)]
#[macro_export]
macro_rules! documented {
    (@group $(#[$($attribute:tt)*])* pub trait $group:ident { $($methods:tt)* }) => {
        /// Adds these methods to the OpenRPC document.
        pub(super) fn describe(document: &mut Document) {
            $crate::documented!(@methods document $($methods)*);
        }
    };
    (@methods $document:ident) => {};
    (@methods $document:ident
        $(#[doc = $text:literal])*
        #[method(name = $name:literal $(, with_extensions)?)]
        async fn $function:ident(&self $(, $parameter:ident: $type:ty)* $(,)?)
            -> RpcResult<$result:ty>;
        $($rest:tt)*
    ) => {
        let parameters = vec![$($document.parameter::<$type>(stringify!($parameter))),*];
        $document.add_method::<$result>($name, &[$($text),*], parameters);
        $crate::documented!(@methods $document $($rest)*);
    };
    (@methods $document:ident
        $(#[doc = $text:literal])*
        #[subscription(
            name = $name:literal => $message:literal,
            unsubscribe = $unsubscribe:literal,
            item = $item:ty $(, with_extensions)?
        )]
        async fn $function:ident(&self $(, $parameter:ident: $type:ty)* $(,)?)
            -> SubscriptionResult;
        $($rest:tt)*
    ) => {
        let parameters = vec![$($document.parameter::<$type>(stringify!($parameter))),*];
        $document.add_method::<String>($name, &[$($text),*], parameters);
        $document.add_messages::<$item>($message, $unsubscribe);
        $crate::documented!(@methods $document $($rest)*);
    };
    // The last rule, since it matches everything. `#[rpc]` needs the tokens as they were written.
    ($($group:tt)*) => {
        $($group)*
        $crate::documented!(@group $($group)*);
    };
}

/// The methods of this node.
pub struct Document {
    schemas: SchemaGenerator,
    methods: Vec<Method>,
}

/// A method of the document.
#[derive(Serialize)]
pub(super) struct Method {
    pub(super) name: &'static str,
    description: String,
    #[serde(rename = "params")]
    pub(super) parameters: Vec<Descriptor>,
    result: Descriptor,
    /// What a subscription delivers. OpenRPC has no fields for subscriptions.
    #[serde(rename = "x-message", skip_serializing_if = "Option::is_none")]
    message: Option<Descriptor>,
    /// The method that ends the subscription.
    #[serde(rename = "x-unsubscribe", skip_serializing_if = "Option::is_none")]
    unsubscribe: Option<&'static str>,
}

/// Name and type of a parameter, a result or a message.
#[derive(Serialize)]
pub struct Descriptor {
    pub(super) name: &'static str,
    required: bool,
    schema: Schema,
}

impl Document {
    pub(super) fn new() -> Self {
        // OpenRPC uses the schemas of draft 7.
        let settings = SchemaSettings::draft07().for_serialize().with(|settings| {
            settings.definitions_path = "/components/schemas".into();
            settings.meta_schema = None;
            settings.transforms.push(Box::new(RecursiveTransform(without_rust)));
        });
        Self { schemas: settings.into_generator(), methods: Vec::new() }
    }

    pub(super) fn methods(&self) -> &[Method] {
        &self.methods
    }

    /// Describes a parameter. It is optional if its type accepts null.
    pub fn parameter<T: JsonSchema + DeserializeOwned>(
        &mut self,
        name: &'static str,
    ) -> Descriptor {
        let required = serde_json::from_value::<T>(Value::Null).is_err();
        Descriptor { name, required, schema: self.schemas.subschema_for::<T>() }
    }

    /// Adds a method that returns a `T`. `text` has the lines of its comment.
    pub fn add_method<T: JsonSchema>(
        &mut self,
        name: &'static str,
        text: &[&str],
        parameters: Vec<Descriptor>,
    ) {
        let description = text.iter().map(|line| line.trim()).collect::<Vec<_>>().join("\n");
        let result = self.descriptor::<T>("result");
        let (message, unsubscribe) = (None, None);
        self.methods.push(Method { name, description, parameters, result, message, unsubscribe });
    }

    /// Makes the last method a subscription to messages of type `T`, and adds the method that ends
    /// it.
    pub fn add_messages<T: JsonSchema>(
        &mut self,
        message: &'static str,
        unsubscribe: &'static str,
    ) {
        let message = self.descriptor::<T>(message);
        if let Some(method) = self.methods.last_mut() {
            method.message = Some(message);
            method.unsubscribe = Some(unsubscribe);
        }
        let text = "Ends a subscription; false if it does not exist.";
        let subscription = self.descriptor::<String>("subscription");
        self.add_method::<bool>(unsubscribe, &[text], vec![subscription]);
    }

    fn descriptor<T: JsonSchema>(&mut self, name: &'static str) -> Descriptor {
        Descriptor { name, required: true, schema: self.schemas.subschema_for::<T>() }
    }

    /// The document in JSON.
    pub fn into_json(mut self) -> Value {
        json!({
            "openrpc": "1.3.2",
            "info": { "title": "nsn-node", "version": env!("CARGO_PKG_VERSION") },
            "methods": self.methods,
            "components": { "schemas": self.schemas.take_definitions(true) },
        })
    }
}

/// Rewords the comment of a Rust type for JSON: without links, and with null for `None`.
fn without_rust(schema: &mut Schema) {
    if let Some(Value::String(text)) = schema.get_mut("description") {
        *text = text.replace("[`", "`").replace("`]", "`").replace("`None`", "null");
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn optional_parameters_are_not_required() {
        let mut document = Document::new();
        assert!(document.parameter::<String>("region").required);
        assert!(!document.parameter::<Option<String>>("region").required);
    }
}
