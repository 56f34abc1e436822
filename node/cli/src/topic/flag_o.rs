//! `-o` of the topic commands. It is `--output` everywhere; in kcat and rpk it is the offset, so `consume` takes that
//! as well.

use std::ffi::OsStr;

use clap::builder::{EnumValueParser, PossibleValue, TypedValueParser};
use clap::{Arg, Command, ValueEnum};
use node_base::config::units::StartPosition;
use node_tools::output::Format;

use crate::start_position::start_position;

/// One value of `-o`.
#[derive(Clone, Copy, Debug)]
pub enum Value {
    Format(Format),
    Start(StartPosition),
    /// kcat's `e@`.
    Until(StartPosition),
}

#[derive(Clone)]
pub struct Parser;

impl TypedValueParser for Parser {
    type Value = Value;

    fn parse_ref(&self, command: &Command, arg: Option<&Arg>, value: &OsStr) -> Result<Value, clap::Error> {
        match EnumValueParser::new().parse_ref(command, arg, value) {
            Err(_) if command.get_name() == "consume" => position.parse_ref(command, arg, value),
            format => format.map(Value::Format),
        }
    }

    fn possible_values(&self) -> Option<Box<dyn Iterator<Item = PossibleValue> + '_>> {
        Some(Box::new(Format::value_variants().iter().filter_map(Format::to_possible_value)))
    }
}

fn position(text: &str) -> Result<Value, String> {
    let position = if text.starts_with("e@") {
        start_position(&text[1..]).map(Value::Until)
    } else {
        start_position(text).map(Value::Start)
    };
    position.map_err(|why| format!("the value is not table, json or a valid position: {why}"))
}
