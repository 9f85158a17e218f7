//! Services, messages and enums of the `.proto` files.
//!
//! Fields and enum values are identified by their number. Their name is part of their type, because a number that has a
//! new name may have a new meaning.

use std::fs;
use std::ops::RangeInclusive;
use std::path::Path;

use prost_types::field_descriptor_proto::Label;
use prost_types::{DescriptorProto, EnumDescriptorProto, FieldDescriptorProto, ServiceDescriptorProto};

use super::facts::{Facts, RESERVED, check_edits};

/// Only so many numbers of one reserved range are recorded: `reserved 9 to max` has half a billion.
const MAX_RESERVED_NUMBERS: usize = 100;

pub fn describe(directory: &Path) -> Facts {
    let paths = fs::read_dir(directory).unwrap().map(|entry| entry.unwrap().path());
    let paths = paths.filter(|path| path.extension().is_some_and(|extension| extension == "proto"));
    let files = protox::compile(paths, [directory]).unwrap().file;
    let mut facts = Facts::default();
    for file in files.iter().filter(|file| file.package() != "google.protobuf") {
        file.service.iter().for_each(|service| add_service(&mut facts, file.package(), service));
        file.message_type.iter().for_each(|message| add_message(&mut facts, file.package(), message));
        file.enum_type.iter().for_each(|values| add_enum(&mut facts, file.package(), values));
    }
    facts
}

fn add_service(facts: &mut Facts, package: &str, service: &ServiceDescriptorProto) {
    let name = format!("{package}.{}", service.name());
    let side = |is_stream, message: &str| {
        format!("{}{}", if is_stream { "stream " } else { "" }, message.trim_start_matches('.'))
    };
    for method in &service.method {
        let request = side(method.client_streaming(), method.input_type());
        let response = side(method.server_streaming(), method.output_type());
        facts.add(format!("{name}/{}", method.name()), format!("{request} -> {response}"));
    }
    facts.add(name, "service");
}

fn add_message(facts: &mut Facts, scope: &str, message: &DescriptorProto) {
    let name = format!("{scope}.{}", message.name());
    for field in &message.field {
        facts.add(format!("{name} {}", field.number()), declaration(message, field));
    }
    // The range of a message excludes its end; that of an enum includes it.
    message
        .reserved_range
        .iter()
        .for_each(|range| add_reserved(facts, &name, range.start()..=range.end() - 1));
    message.nested_type.iter().for_each(|nested| add_message(facts, &name, nested));
    message.enum_type.iter().for_each(|values| add_enum(facts, &name, values));
    facts.add(name, "message");
}

fn declaration(message: &DescriptorProto, field: &FieldDescriptorProto) -> String {
    let label = match field.oneof_index {
        _ if field.proto3_optional() => "optional ".to_owned(),
        Some(index) => format!("oneof {} ", message.oneof_decl[usize::try_from(index).unwrap()].name()),
        None if field.label() == Label::Repeated => "repeated ".to_owned(),
        None => String::new(),
    };
    let kind = match field.type_name().strip_prefix('.') {
        Some(named) => named.to_owned(),
        None => field.r#type().as_str_name().trim_start_matches("TYPE_").to_lowercase(),
    };
    format!("{label}{kind} {}", field.name())
}

fn add_enum(facts: &mut Facts, scope: &str, values: &EnumDescriptorProto) {
    let name = format!("{scope}.{}", values.name());
    values.value.iter().for_each(|value| facts.add(format!("{name} {}", value.number()), value.name()));
    values.reserved_range.iter().for_each(|range| add_reserved(facts, &name, range.start()..=range.end()));
    facts.add(name, "enum");
}

fn add_reserved(facts: &mut Facts, name: &str, numbers: RangeInclusive<i32>) {
    numbers.take(MAX_RESERVED_NUMBERS).for_each(|number| facts.add(format!("{name} {number}"), RESERVED));
}

#[test]
fn changes_of_a_proto_file_are_found() {
    let source = r#"syntax = "proto3"; package p;
        service S { rpc Get(M) returns (M); }
        message M { uint64 total = 1; reserved 2; }
        enum E { NONE = 0; GONE = 1; reserved 2; }"#;
    let of_text = |text: &str| {
        let directory = tempfile::tempdir().unwrap();
        fs::write(directory.path().join("p.proto"), text).unwrap();
        describe(directory.path())
    };
    check_edits(
        source,
        of_text,
        &[
            ("total = 1;", "total = 1; string name = 3;", &[]),
            ("GONE = 1;", "GONE = 1; NEW = 3;", &[]),
            ("uint64 total = 1;", "reserved 1;", &["p.M 1: uint64 total removed"]),
            ("total = 1", "total = 3", &["p.M 1: uint64 total removed"]),
            ("uint64 total", "M total", &["p.M 1: changed from uint64 total to p.M total"]),
            ("uint64", "repeated uint64", &["p.M 1: changed from uint64 total to repeated uint64 total"]),
            ("total", "rate", &["p.M 1: changed from uint64 total to uint64 rate"]),
            (
                "total = 1; reserved 2",
                "total = 1; bool on = 2",
                &["p.M 2: reserved number reused for bool on"],
            ),
            ("GONE = 1; reserved 2", "GONE = 1; NEW = 2", &["p.E 2: reserved number reused for NEW"]),
            ("GONE = 1;", "", &["p.E 1: GONE removed"]),
            ("Get", "Put", &["p.S/Get: p.M -> p.M removed"]),
            ("returns (M)", "returns (stream M)", &["p.S/Get: changed from p.M -> p.M to p.M -> stream p.M"]),
        ],
    );
}
