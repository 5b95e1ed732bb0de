//! The Prometheus text format, version 0.0.4.

use std::fmt::{Display, Write as _};

/// A metric family: one or more series that differ in their labels.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Metric {
    pub(super) name: &'static str,
    pub(super) kind: &'static str,
    pub(super) help: &'static str,
}

pub(super) const fn counter(name: &'static str, help: &'static str) -> Metric {
    Metric {
        name,
        kind: "counter",
        help,
    }
}

pub(super) const fn gauge(name: &'static str, help: &'static str) -> Metric {
    Metric {
        name,
        kind: "gauge",
        help,
    }
}

/// The output being rendered.
#[derive(Default)]
pub(super) struct Page {
    pub(super) text: String,
}

impl Page {
    pub(super) fn begin(&mut self, metric: Metric) {
        let Metric { name, kind, help } = metric;
        writeln!(self.text, "# HELP {name} {help}\n# TYPE {name} {kind}").expect("cannot fail");
    }

    pub(super) fn one(&mut self, metric: Metric, value: impl Display) {
        self.begin(metric);
        self.series(metric, &[], value);
    }

    pub(super) fn gauge(&mut self, name: &'static str, help: &'static str, value: impl Display) {
        self.one(gauge(name, help), value);
    }

    pub(super) fn counter(&mut self, name: &'static str, help: &'static str, value: impl Display) {
        self.one(counter(name, help), value);
    }

    pub(super) fn series(&mut self, metric: Metric, labels: &[(&str, &str)], value: impl Display) {
        self.sample(metric.name, labels, value);
    }

    pub(super) fn sample(&mut self, name: &str, labels: &[(&str, &str)], value: impl Display) {
        let labels: Vec<String> = labels
            .iter()
            .map(|(key, value)| format!("{key}=\"{}\"", escape(value)))
            .collect();
        let labels = if labels.is_empty() {
            String::new()
        } else {
            format!("{{{}}}", labels.join(","))
        };
        writeln!(self.text, "{name}{labels} {value}").expect("cannot fail");
    }
}

fn escape(label: &str) -> String {
    label
        .replace('\\', r"\\")
        .replace('"', "\\\"")
        .replace('\n', r"\n")
}
