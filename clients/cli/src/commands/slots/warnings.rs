//! Prints the client's warnings. Its slot loop only logs why it waits, or gives up a slot.

use std::fmt::Debug;

use tracing::{Event, Level, Subscriber, field::Field};
use tracing_subscriber::{Layer, filter::Targets, layer::Context, prelude::*};

use crate::common::output;

struct Warnings;

pub(super) fn report() {
    let filter = Targets::new().with_target("conclave_client", Level::WARN);
    tracing_subscriber::registry()
        .with(Warnings)
        .with(filter)
        .init();
}

impl<S: Subscriber> Layer<S> for Warnings {
    fn on_event(&self, event: &Event<'_>, _: Context<'_, S>) {
        let mut parts = Vec::new();
        event.record(&mut |field: &Field, value: &dyn Debug| {
            if matches!(field.name(), "message" | "error" | "slot") {
                parts.push(format!("{value:?}"));
            }
        });
        output::report_line(&parts.join(": "));
    }
}
