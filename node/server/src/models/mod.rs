//! Routes for language models: the gateway, questions and conversations, and the models' files and
//! scores.

pub(crate) mod ask;
pub(crate) mod conversations;
pub(crate) mod job_gateway;
pub(crate) mod model_list;
pub(crate) mod openai;
pub(crate) mod scores;
pub(crate) mod served_models;
