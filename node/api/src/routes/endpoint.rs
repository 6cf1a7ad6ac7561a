//! The types of a row of the route table, and the request that a client builds from one.

use std::fmt::{self, Display};
use std::marker::PhantomData;

use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use serde::Serialize;

use crate::permissions::Permission;
use crate::tasks::PartPath;

/// The characters that are escaped in a path argument.
const ESCAPED: &AsciiSet = &NON_ALPHANUMERIC
    .remove(b'-')
    .remove(b'.')
    .remove(b':')
    .remove(b'_');

/// The HTTP methods of the API.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Method {
    Get,
    Post,
}

/// A route without its types.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Route {
    pub method: Method,
    /// `{name}` matches one segment, and `{*name}` the rest of the path.
    pub path: &'static str,
    pub permission: Permission,
    /// Whether `/v1/via/{member}` carries the route to another member.
    pub is_carried_via: bool,
    pub summary: &'static str,
}

/// A route with its types. Each method that fills in an input replaces that input's type with `()`,
/// so a client cannot send a request that lacks one. A query that has a default may be left out.
pub struct Endpoint<Path, Query, Body, Answer> {
    draft: Draft,
    types: PhantomData<fn(Path, Query, Body) -> Answer>,
}

/// A path argument that the server parses itself, such as an id that may be abbreviated.
pub struct Text;

/// An input or an answer that is not one of this crate's JSON types, such as a stream.
pub struct Raw;

/// An encoded request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Request {
    pub method: Method,
    /// The path and the query.
    pub target: String,
    /// The JSON body. A GET request has none.
    pub body: Vec<u8>,
}

/// An input has no JSON or query form, for example a path that is not UTF-8.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("cannot encode the request: {0}")]
pub struct EncodeError(String);

/// The part of an [`Endpoint`] that is not generic.
#[derive(Clone)]
struct Draft {
    route: Route,
    arguments: Vec<String>,
    query: Result<String, EncodeError>,
    body: Option<Result<Vec<u8>, EncodeError>>,
}

impl Method {
    /// Returns the name in upper case.
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Get => "GET",
            Self::Post => "POST",
        }
    }
}

impl Display for Route {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "{} {}", self.method.as_str(), self.path)
    }
}

impl<P, Q, B, A> Endpoint<P, Q, B, A> {
    pub(super) const fn new(route: Route) -> Self {
        Self {
            draft: Draft {
                route,
                arguments: Vec::new(),
                query: Ok(String::new()),
                body: None,
            },
            types: PhantomData,
        }
    }

    /// Returns the route without its types.
    pub const fn route(&self) -> Route {
        self.draft.route
    }

    /// Returns the path as the table spells it, without arguments.
    pub const fn path(&self) -> &'static str {
        self.draft.route.path
    }

    /// Fills in the query.
    pub fn query(mut self, query: &Q) -> Endpoint<P, (), B, A>
    where
        Q: Serialize,
    {
        self.draft.query = serde_urlencoded::to_string(query).map_err(EncodeError::of);
        self.draft.typed()
    }

    /// Fills in the body.
    pub fn with(mut self, body: &B) -> Endpoint<P, Q, (), A>
    where
        B: Serialize,
    {
        self.draft.body = Some(serde_json::to_vec(body).map_err(EncodeError::of));
        self.draft.typed()
    }
}

impl<P: Display, Q, B, A> Endpoint<P, Q, B, A> {
    /// Fills in the path argument.
    pub fn at(self, argument: &P) -> Endpoint<(), Q, B, A> {
        self.draft.at(argument).typed()
    }
}

impl<Q, B, A> Endpoint<Text, Q, B, A> {
    /// Fills in the path argument, with a value or with its abbreviation.
    pub fn at(self, argument: &(impl Display + ?Sized)) -> Endpoint<(), Q, B, A> {
        self.draft.at(&argument).typed()
    }
}

impl<Q, B, A> Endpoint<PartPath, Q, B, A> {
    /// Fills in the task's id and the part's index.
    pub fn at(self, task: &impl Display, part: u32) -> Endpoint<(), Q, B, A> {
        self.draft.at(task).at(&part).typed()
    }
}

impl<Q: Default, A> Endpoint<(), Q, (), A> {
    /// Returns the encoded request.
    pub fn into_request(self) -> Result<Request, EncodeError> {
        self.draft.into_request()
    }
}

impl<P, Q, B, A> Clone for Endpoint<P, Q, B, A> {
    fn clone(&self) -> Self {
        self.draft.clone().typed()
    }
}

impl Draft {
    fn typed<P, Q, B, A>(self) -> Endpoint<P, Q, B, A> {
        Endpoint {
            draft: self,
            types: PhantomData,
        }
    }

    fn at(mut self, argument: &dyn Display) -> Self {
        let escaped = utf8_percent_encode(&argument.to_string(), ESCAPED).to_string();
        self.arguments.push(escaped);
        self
    }

    fn into_request(self) -> Result<Request, EncodeError> {
        let mut arguments = self.arguments.iter();
        let mut segments = Vec::new();
        for segment in self.route.path.split('/') {
            if segment.starts_with('{') {
                segments.extend(arguments.next().map(String::as_str));
            } else {
                segments.push(segment);
            }
        }

        let mut target = segments.join("/");
        let query = self.query?;
        if !query.is_empty() {
            target = format!("{target}?{query}");
        }

        let method = self.route.method;
        let body = match (self.body, method) {
            (Some(body), _) => body?,
            (None, Method::Get) => Vec::new(),
            (None, Method::Post) => b"{}".to_vec(),
        };
        Ok(Request {
            method,
            target,
            body,
        })
    }
}

impl Request {
    /// Returns a GET request, without the checks of an [`Endpoint`].
    pub fn get(target: &str) -> Self {
        Self {
            method: Method::Get,
            target: target.to_owned(),
            body: Vec::new(),
        }
    }

    /// Returns a POST request, without the checks of an [`Endpoint`].
    pub fn post(target: &str, body: &impl Serialize) -> Result<Self, EncodeError> {
        Ok(Self {
            method: Method::Post,
            target: target.to_owned(),
            body: serde_json::to_vec(body).map_err(EncodeError::of)?,
        })
    }
}

impl EncodeError {
    fn of(error: impl Display) -> Self {
        Self(error.to_string())
    }
}

/// Turns each row of the table into an [`Endpoint`] and an entry of `ROUTES`.
macro_rules! routes {
    ($(
        #[doc = $summary:literal]
        $name:ident: $method:ident $path:literal, $permission:ident $(+ $via:ident)?
        $(, at $at:ty)? $(, query $query:ty)? $(, with $body:ty)? => $answer:ty;
    )*) => {
        $(
            #[doc = $summary]
            pub const $name: Endpoint<
                routes!(@input $($at)?),
                routes!(@input $($query)?),
                routes!(@input $($body)?),
                $answer,
            > = Endpoint::new(untyped::$name);
        )*

        /// Every route, in the order of the table.
        pub const ROUTES: &[Route] = &[$(untyped::$name),*];

        mod untyped {
            use super::{Method, Route};

            $(pub(super) const $name: Route = Route {
                method: routes!(@method $method),
                path: $path,
                permission: $crate::permissions::Permission::$permission,
                is_carried_via: routes!(@flag $($via)?),
                summary: $summary.trim_ascii_start(),
            };)*
        }
    };
    (@input) => { () };
    (@input $input:ty) => { $input };
    (@method GET) => { Method::Get };
    (@method POST) => { Method::Post };
    (@flag) => { false };
    (@flag via) => { true };
}

#[cfg(test)]
mod tests {
    use crate::routes;
    use crate::tasks::FileParams;

    #[test]
    fn inputs_cannot_change_the_route() {
        let query = FileParams {
            path: "a b&offset=9".to_owned(),
            source: None,
            offset: 7,
        };
        let endpoint = routes::PART_FILE.at(&"../x?y#", 3).query(&query);
        assert_eq!(
            endpoint.into_request().unwrap().target,
            "/v1/tasks/..%2Fx%3Fy%23/parts/3/file?path=a+b%26offset%3D9&offset=7"
        );
    }

    #[test]
    fn default_query_is_left_out() {
        assert_eq!(routes::TASKS.into_request().unwrap().target, "/v1/tasks");
    }
}
