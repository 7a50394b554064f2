//! Every input of the machine occurs in the random worlds.

use std::collections::BTreeSet;

use super::chance::Random;
use super::plan::{Conditions, Plan};
use super::world::run;

/// The variants of `Input`. They are read from the source, so that a new one cannot be forgotten.
fn declared_inputs() -> BTreeSet<String> {
    let source =
        syn::parse_file(include_str!("../../src/election/rules/machine/messages.rs")).expect("it is Rust");
    let variants = source.items.iter().find_map(|item| match item {
        syn::Item::Enum(declared) if declared.ident == "Input" => Some(&declared.variants),
        _ => None,
    });
    variants.expect("it declares Input").iter().map(|variant| variant.ident.to_string()).collect()
}

/// The input in a line of a trace, such as `12.5 0: SetBlocked(true) -> []`.
fn input_of(line: &str) -> Option<&str> {
    let (_time, event) = line.trim_start().split_once(' ')?;
    let (instance, input) = event.split_once(": ")?;
    instance.parse::<usize>().ok()?;
    input.split([' ', '(']).next()
}

#[test]
fn the_plans_produce_every_input() {
    let mut missing = declared_inputs();
    for seed in 0..1000 {
        let trace = run(&Plan::draw(seed, Conditions::Within), &mut Random::new(seed), true).trace;
        for input in trace.iter().filter_map(|line| input_of(line)) {
            missing.remove(input);
        }
        if missing.is_empty() {
            return;
        }
    }
    panic!("no plan produces {missing:?}; add a fault to plan.rs, a check of its promise, and a planted bug");
}
