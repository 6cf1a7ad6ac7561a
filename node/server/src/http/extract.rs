//! Request extractors that report errors as problem details instead of axum's plain-text
//! rejections.

use std::fmt::Display;
use std::str::FromStr;
use std::sync::Arc;

use aide::OperationInput;
use aide::generate::GenContext;
use aide::openapi::Operation;
use aide::operation::{ParamLocation, add_parameters, parameters_from_schema};
use axum::Json;
use axum::body::{Bytes, HttpBody as _, to_bytes};
use axum::extract::rejection::BytesRejection;
use axum::extract::{DefaultBodyLimit, FromRequest, FromRequestParts, Path, Query, Request};
use axum::http::request::Parts;
use axum::http::{HeaderMap, StatusCode, header};
use axum::response::IntoResponse as _;
use mesh30k_api::json::{count_values, error_text, parsed_bytes};
use mesh30k_api::proposals::VOTERS_MAX;
use mesh30k_ledger::types::AccountId;
use mesh30k_models_core::calls::REQUEST_BYTES_MAX;
use mesh30k_text::with_nearest;
use schemars::{JsonSchema, json_schema};
use serde::de::DeserializeOwned;

use super::problem::ApiError;
use super::shares::{CALLER_CHARGED_BYTES_MAX, Share};
use crate::server::BODY_BYTES_MAX;

/// Estimated memory of one JSON value that is parsed into a struct, excluding its text. At this
/// size, a caller's limit allows 41 values for each of a task's 100,000 parts.
const VALUE_BYTES: usize = 64;
/// Clients send `{}` or `null` as an unused body.
const UNUSED_BYTES_MAX: usize = 1 << 10;

/// A JSON request body of at most `BYTES_MAX` bytes. Requiring the JSON content type prevents CSRF,
/// because browsers send that type cross-origin only after a CORS preflight.
pub(crate) struct Body<T, const BYTES_MAX: usize = BODY_BYTES_MAX>(pub(crate) T);

/// A request body of at most `BYTES_MAX` bytes that is not JSON. Only a route that requires a token
/// may take one, because browsers send forms cross-origin without a CORS preflight.
pub(crate) struct RawBody<const BYTES_MAX: usize> {
    pub(crate) bytes: Bytes,
    /// The caller's limits. The owner has none.
    share: Option<Arc<Share>>,
}

/// A small request body that is read and dropped.
pub(crate) struct UnusedBody;

/// The URL's query parameters.
pub(crate) struct Params<T>(pub(crate) T);

/// The route's single path parameter.
pub(crate) struct Segment<T>(pub(crate) T);

/// The route's path parameters, as a struct with one field for each.
pub(crate) struct Segments<T>(pub(crate) T);

impl<S: Send + Sync, const BYTES_MAX: usize> FromRequest<S> for RawBody<BYTES_MAX> {
    type Rejection = ApiError;

    async fn from_request(mut request: Request, state: &S) -> Result<Self, ApiError> {
        let share = request.extensions_mut().remove::<Arc<Share>>();
        let bytes_max = share
            .as_ref()
            .map_or(BYTES_MAX, |share| share.bytes_max().min(BYTES_MAX));
        // Reject an oversized Content-Length without reading the body.
        if request.body().size_hint().lower() > bytes_max as u64 {
            return Err(body_too_large(bytes_max));
        }

        // Reserve the memory before reading, and afterwards keep only what the body needs.
        DefaultBodyLimit::max(bytes_max).apply(&mut request);
        let expected_bytes = request
            .body()
            .size_hint()
            .upper()
            .unwrap_or(bytes_max as u64);
        let reserved = match &share {
            Some(share) => Some(share.reserve(expected_bytes).await),
            None => None,
        };

        let bytes = Bytes::from_request(request, state)
            .await
            .map_err(|rejection| unreadable(rejection, bytes_max))?;
        if let Some((share, reserved)) = share.as_ref().zip(reserved) {
            share.keep(reserved, bytes.len());
        }
        Ok(Self { bytes, share })
    }
}

impl<S: Send + Sync, T: DeserializeOwned, const BYTES_MAX: usize> FromRequest<S>
    for Body<T, BYTES_MAX>
{
    type Rejection = ApiError;

    async fn from_request(request: Request, state: &S) -> Result<Self, ApiError> {
        if !is_json(request.headers()) {
            return Err(ApiError::not_json(
                "send the body with content-type: application/json",
            ));
        }
        let body = RawBody::<BYTES_MAX>::from_request(request, state).await?;
        body.charge_json(&body.bytes)?;
        serde_json::from_slice(&body.bytes)
            .map(Self)
            .map_err(invalid_json)
    }
}

impl<const BYTES_MAX: usize> RawBody<BYTES_MAX> {
    /// Validates `json`, which is this body or was converted from it. Charges the caller for the
    /// memory that the parsed values will need.
    pub(crate) fn charge_json(&self, json: &[u8]) -> Result<(), ApiError> {
        let values = count_values(json).map_err(invalid_json)?;
        let Some(share) = &self.share else {
            return Ok(());
        };

        // Routes that accept larger bodies than the model gateway parse them only into structs,
        // which are much smaller than a `Value`.
        let is_typed = BYTES_MAX > REQUEST_BYTES_MAX;
        let parsed_bytes = if is_typed {
            values.saturating_mul(VALUE_BYTES)
        } else {
            parsed_bytes(json).map_err(invalid_json)?
        };

        // Converting a form to JSON encodes its file as Base64, which makes it larger.
        let added_bytes = json.len().saturating_sub(self.bytes.len());
        charge_values(share, values, parsed_bytes.saturating_add(added_bytes))
    }
}

fn invalid_json(error: serde_json::Error) -> ApiError {
    let reason = with_nearest(&error_text(&error));
    ApiError::bad_request(format!("invalid JSON body: {reason}"))
}

impl<S: Send + Sync> FromRequest<S> for UnusedBody {
    type Rejection = ApiError;

    async fn from_request(request: Request, _: &S) -> Result<Self, ApiError> {
        to_bytes(request.into_body(), UNUSED_BYTES_MAX)
            .await
            .map(|_| Self)
            .map_err(|_| {
                ApiError::too_large(format!(
                    "the body is incomplete or exceeds {UNUSED_BYTES_MAX} bytes; send `{{}}`"
                ))
            })
    }
}

impl OperationInput for UnusedBody {}

/// Charges the memory that parsing this many JSON values will take.
fn charge_values(share: &Share, values: usize, parsed_bytes: usize) -> Result<(), ApiError> {
    if parsed_bytes > CALLER_CHARGED_BYTES_MAX {
        return Err(ApiError::too_large(format!(
            "the request body's {values} JSON values need about {parsed_bytes} bytes of memory, \
             but the limit is {CALLER_CHARGED_BYTES_MAX}; split the request"
        )));
    }
    share.charge(parsed_bytes)
}

fn is_json(headers: &HeaderMap) -> bool {
    let kind = headers
        .get(header::CONTENT_TYPE)
        .and_then(|value| value.to_str().ok())
        .unwrap_or_default();
    let essence = kind.split(';').next().unwrap_or_default().trim();
    essence.eq_ignore_ascii_case("application/json")
}

fn body_too_large(bytes_max: usize) -> ApiError {
    ApiError::too_large(format!(
        "the request body exceeds the limit of {bytes_max} bytes; shorten or split it"
    ))
}

fn unreadable(rejection: BytesRejection, bytes_max: usize) -> ApiError {
    let text = rejection.to_string();
    if rejection.into_response().status() == StatusCode::PAYLOAD_TOO_LARGE {
        return body_too_large(bytes_max);
    }
    ApiError::bad_request(text)
}

impl<S: Send + Sync, T: DeserializeOwned> FromRequestParts<S> for Params<T> {
    type Rejection = ApiError;

    async fn from_request_parts(parts: &mut Parts, _: &S) -> Result<Self, ApiError> {
        match Query::try_from_uri(&parts.uri) {
            Ok(Query(params)) => Ok(Self(params)),
            Err(rejection) => Err(ApiError::bad_request(rejection.body_text())),
        }
    }
}

impl<S, T> FromRequestParts<S> for Segment<T>
where
    S: Send + Sync,
    T: FromStr,
    T::Err: Display,
{
    type Rejection = ApiError;

    async fn from_request_parts(parts: &mut Parts, state: &S) -> Result<Self, ApiError> {
        let Path(text): Path<String> = Path::from_request_parts(parts, state)
            .await
            .map_err(|error| ApiError::bad_request(error.body_text()))?;
        match text.parse() {
            Ok(value) => Ok(Self(value)),
            Err(error) => {
                let shown: String = text.chars().take(80).collect();
                Err(ApiError::bad_request(format!(
                    "invalid path parameter `{shown}`: {error}"
                )))
            }
        }
    }
}

impl<S: Send + Sync, T: DeserializeOwned + Send> FromRequestParts<S> for Segments<T> {
    type Rejection = ApiError;

    async fn from_request_parts(parts: &mut Parts, state: &S) -> Result<Self, ApiError> {
        match Path::<T>::from_request_parts(parts, state).await {
            Ok(Path(segments)) => Ok(Self(segments)),
            Err(rejection) => Err(ApiError::bad_request(rejection.body_text())),
        }
    }
}

impl<T: JsonSchema> OperationInput for Segments<T> {
    fn operation_input(context: &mut GenContext, operation: &mut Operation) {
        Path::<T>::operation_input(context, operation);
    }
}

impl<T: JsonSchema, const BYTES_MAX: usize> OperationInput for Body<T, BYTES_MAX> {
    fn operation_input(context: &mut GenContext, operation: &mut Operation) {
        Json::<T>::operation_input(context, operation);
    }
}

impl<T: JsonSchema> OperationInput for Params<T> {
    fn operation_input(context: &mut GenContext, operation: &mut Operation) {
        Query::<T>::operation_input(context, operation);
    }
}

impl<T: JsonSchema> OperationInput for Segment<T> {
    /// Describes the path parameter with an empty name. The `openapi` module fills in the name from
    /// the route's path.
    fn operation_input(context: &mut GenContext, operation: &mut Operation) {
        let schema = json_schema!({ "properties": { "": context.schema.subschema_for::<T>() }, "required": [""] });
        let parameters = parameters_from_schema(context, schema, ParamLocation::Path);
        add_parameters(context, operation, parameters);
    }
}

/// Decodes the hexadecimal value of the request field `field`.
pub(crate) fn unhex(field: &str, text: &str) -> Result<Vec<u8>, ApiError> {
    hex::decode(text)
        .map_err(|error| ApiError::bad_request(format!("`{field}` is not hexadecimal: {error}")))
}

/// Parses the comma-separated accounts of the query parameter `field`.
pub(crate) fn account_list(field: &str, list: Option<&str>) -> Result<Vec<AccountId>, ApiError> {
    let addresses: Vec<&str> = list.unwrap_or_default().split_terminator(',').collect();
    if addresses.len() > VOTERS_MAX {
        let count = addresses.len();
        return Err(ApiError::bad_request(format!(
            "`{field}` has {count} accounts, the limit is {VOTERS_MAX}"
        )));
    }
    let accounts = addresses
        .into_iter()
        .map(str::parse::<AccountId>)
        .collect::<Result<_, _>>();
    accounts
        .map_err(|error| ApiError::bad_request(format!("invalid account in `{field}`: {error}")))
}

#[cfg(test)]
mod tests {
    use futures::FutureExt as _;

    use super::*;
    use crate::http::shares::{Pool, Shares};

    #[tokio::test]
    async fn large_unused_body_is_refused() {
        let request = |bytes: usize| Request::new(axum::body::Body::from(vec![b' '; bytes]));
        assert!(UnusedBody::from_request(request(2), &()).await.is_ok());
        assert_eq!(
            UnusedBody::from_request(request(1 << 20), &())
                .await
                .err()
                .unwrap()
                .0
                .status,
            413
        );
    }

    #[tokio::test]
    async fn body_of_tiny_values_is_refused_before_it_is_parsed() {
        let share = Shares::default()
            .admit(
                None,
                None,
                Pool {
                    paths: &[],
                    slots: 4,
                },
            )
            .unwrap();
        let json = format!("[{}0]", "0,".repeat(CALLER_CHARGED_BYTES_MAX / VALUE_BYTES));
        let request = Request::post("/")
            .header("content-type", "application/json")
            .extension(share);
        let request = request.body(axum::body::Body::from(json)).unwrap();
        let parsed = Body::<Vec<u8>, { 64 << 20 }>::from_request(request, &()).await;
        assert_eq!(parsed.err().unwrap().0.status, 413);
    }

    #[tokio::test]
    async fn body_of_tiny_objects_is_refused_before_it_is_parsed() {
        let share = Shares::default()
            .admit(
                None,
                None,
                Pool {
                    paths: &[],
                    slots: 4,
                },
            )
            .unwrap();
        let json = format!("[{}0]", r#"{"":0},"#.repeat(500_000));
        let request = Request::post("/")
            .header("content-type", "application/json")
            .extension(share);
        let request = request.body(axum::body::Body::from(json)).unwrap();
        let parsed =
            Body::<serde::de::IgnoredAny, REQUEST_BYTES_MAX>::from_request(request, &()).await;
        assert_eq!(parsed.err().unwrap().0.status, 413);
    }

    #[tokio::test]
    async fn form_is_charged_for_the_json_that_it_becomes() {
        let share = Shares::default()
            .admit(
                None,
                None,
                Pool {
                    paths: &[],
                    slots: 4,
                },
            )
            .unwrap();
        share.charge(CALLER_CHARGED_BYTES_MAX - (1 << 20)).unwrap();
        let request = Request::post("/")
            .extension(share)
            .body(axum::body::Body::from("form"))
            .unwrap();
        let form = RawBody::<REQUEST_BYTES_MAX>::from_request(request, &())
            .await
            .unwrap();
        form.charge_json(br#"{"model":"m"}"#).unwrap();
        form.charge_json(format!("[{}0]", "{},".repeat(5_000)).as_bytes())
            .unwrap_err();
        form.charge_json(format!("\"{}\"", "A".repeat(2 << 20)).as_bytes())
            .unwrap_err();
    }

    #[tokio::test]
    async fn large_body_is_not_read_while_its_caller_holds_another() {
        let shares = Shares::default();
        let content = Bytes::from(vec![0_u8; 48 << 20]);
        let request = || {
            let share = shares
                .admit(
                    None,
                    None,
                    Pool {
                        paths: &[],
                        slots: 16,
                    },
                )
                .unwrap();
            Request::post("/")
                .extension(share)
                .body(axum::body::Body::from(content.clone()))
                .unwrap()
        };
        let first = RawBody::<{ 64 << 20 }>::from_request(request(), &())
            .await
            .unwrap();
        let mut second = Box::pin(RawBody::<{ 64 << 20 }>::from_request(request(), &()));
        assert!(
            second.as_mut().now_or_never().is_none(),
            "one caller holds 96 MiB of bodies"
        );
        drop(first);
        assert!(second.await.is_ok());
    }
}
