//! Routes for a person to read and answer review requests. They require the owner token.

use axum::Json;
use axum::extract::State;
use mesh30k_agents_core::{LeaseId, WorkError};
use mesh30k_api::reviews::{QUESTION_BYTES_MAX, ReviewAnswer, ReviewRow};
use mesh30k_api::routes;
use mesh30k_api::work::Accepted;

use crate::http::extract::{Body, Segment};
use crate::http::problem::ApiError;
use crate::routes::Routes;
use crate::state::ApiState;

pub(crate) fn routes() -> Routes {
    Routes::new()
        .route(routes::REVIEWS, list)
        .route(routes::ANSWER_REVIEW, answer)
}

async fn list(State(state): State<ApiState>) -> Result<Json<Vec<ReviewRow>>, ApiError> {
    Ok(Json(state.member()?.attached.reviews()))
}

async fn answer(
    State(state): State<ApiState>,
    Segment(id): Segment<LeaseId>,
    Body(body): Body<ReviewAnswer>,
) -> Result<Json<Accepted>, ApiError> {
    let outcome = match (body.answer, body.decline) {
        (Some(text), false) if text.len() > QUESTION_BYTES_MAX => {
            let bytes = text.len();
            return Err(ApiError::too_large(format!(
                "the answer has {bytes} bytes; the limit is {QUESTION_BYTES_MAX}"
            )));
        }
        (Some(text), false) if !text.trim().is_empty() => Ok(text.into_bytes()),
        (None, true) => Err(WorkError::Failed {
            reason: "the person skipped the task".to_owned(),
            retry: true,
            exit_code: None,
        }),
        _ => {
            return Err(ApiError::bad_request(
                "set either `answer` to a non-empty text, or `decline` to true",
            ));
        }
    };

    let is_accepted = state.member()?.attached.answer_review(id, outcome);
    if !is_accepted {
        return Err(ApiError::conflict(format!(
            "question {id} was already answered, was cancelled or has expired"
        )));
    }
    Ok(Json(Accepted {}))
}
