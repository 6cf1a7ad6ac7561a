//! The media types of audio.

use borsh::{BorshDeserialize, BorshSerialize};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// The encoding of an answer that is audio. The list is closed, so that a host cannot make a
/// requester's node serve a web page.
#[derive(
    Clone,
    Copy,
    Debug,
    PartialEq,
    Eq,
    Serialize,
    Deserialize,
    BorshSerialize,
    BorshDeserialize,
    JsonSchema,
)]
#[serde(rename_all = "lowercase")]
pub enum AudioType {
    Aac,
    Flac,
    Mp3,
    Ogg,
    Opus,
    Pcm,
    Wav,
    Other,
}

impl AudioType {
    /// Reads a media type in lower case and without parameters. Returns `None` if it cannot be
    /// audio.
    pub fn of_media_type(media_type: &str) -> Option<Self> {
        if media_type == Self::Other.media_type() {
            return Some(Self::Other);
        }
        Some(
            match media_type.strip_prefix("audio/")?.trim_start_matches("x-") {
                "aac" => Self::Aac,
                "flac" => Self::Flac,
                "mpeg" | "mp3" => Self::Mp3,
                "ogg" => Self::Ogg,
                "opus" => Self::Opus,
                "pcm" => Self::Pcm,
                "wav" | "wave" => Self::Wav,
                _ => Self::Other,
            },
        )
    }

    pub const fn media_type(self) -> &'static str {
        match self {
            Self::Aac => "audio/aac",
            Self::Flac => "audio/flac",
            Self::Mp3 => "audio/mpeg",
            Self::Ogg => "audio/ogg",
            Self::Opus => "audio/opus",
            Self::Pcm => "audio/pcm",
            Self::Wav => "audio/wav",
            Self::Other => "application/octet-stream",
        }
    }
}
