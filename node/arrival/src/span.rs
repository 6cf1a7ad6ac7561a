//! The tracing spans of messages and peers.

use mesh30k_arrival_core::event::{DownMessage, HostMessage, UpMessage};
use mesh30k_ledger::types::NodeId;
use tracing::Span;

use super::wire::Message;

/// Returns the debug span that names another node in log lines. Create it inside the event's span,
/// if there is one.
pub(super) fn peer_span(peer: NodeId) -> Span {
    tracing::debug_span!("peer", node = %peer)
}

impl Message {
    /// Returns the tracing span of this message's event. A batch has no span, because it may cover
    /// several events.
    pub(super) fn span(&self) -> Span {
        let event = match self {
            Self::Down {
                message: DownMessage::Prepare(prepare),
                ..
            } => prepare.event.event.id,
            Self::Down {
                message: DownMessage::Cancel(event) | DownMessage::BelowMinimum(event),
                ..
            }
            | Self::Host {
                message: HostMessage::Cancel { event, .. },
                ..
            } => *event,
            Self::Up {
                message: UpMessage::Aggregate(counts) | UpMessage::Progress(counts),
                ..
            } => counts.event,
            Self::Host {
                message: HostMessage::Stage(signed),
                ..
            } => signed.event.id,
            Self::Host {
                message: HostMessage::Prepare(prepare),
                ..
            } => prepare.event,
            Self::Host {
                message: HostMessage::Rights(rights),
                ..
            } => rights.event,
            Self::Direct(order) => order.event.event.id,
            _ => return Span::none(),
        };
        event.span()
    }
}

#[cfg(test)]
mod tests {
    use std::io;
    use std::sync::Arc;

    use mesh30k_arrival_core::event::EventId;
    use mesh30k_ledger::types::Scope;
    use mesh30k_runtime::telemetry::subscriber;
    use mesh30k_types::time::TimeUs;
    use parking_lot::Mutex;

    use super::*;

    #[derive(Clone, Default)]
    struct Captured(Arc<Mutex<Vec<u8>>>);

    impl io::Write for Captured {
        fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
            self.0.lock().write(bytes)
        }

        fn flush(&mut self) -> io::Result<()> {
            Ok(())
        }
    }

    #[test]
    fn log_lines_carry_the_event_id_in_text_and_json() {
        let event = EventId::new(TimeUs(1_000), &[7; 32]);
        let message = Message::Down {
            child: Scope::Global,
            message: DownMessage::Cancel(event),
        };
        for (is_json, field) in [
            (false, format!("event{{id={event}}}")),
            (true, format!(r#""id":"{event}""#)),
        ] {
            let log = Captured::default();
            let logger = subscriber("debug", is_json, false, log.clone()).unwrap();
            tracing::dispatcher::with_default(&logger, || {
                message.span().in_scope(|| tracing::debug!("inside"))
            });
            let line = String::from_utf8(log.0.lock().clone()).unwrap();
            assert!(line.contains("inside") && line.contains(&field), "{line}");
        }
    }
}
