//! Connection strings. One that parses survives a round trip, and neither its display nor an error shows the token.
#![no_main]

use client::ConnectionString;
use libfuzzer_sys::fuzz_target;

const TOKEN: &str = "tercet_Zq7Zq7Zq7";

fuzz_target!(|text: &str| {
    // Each start keeps the text from being `@FILE`, which would read a file.
    for start in ["h", "tercets://", &format!("tercets://{TOKEN}@")] {
        let shown = match ConnectionString::parse(&format!("{start}{text}")) {
            Ok(parsed) => {
                let again = ConnectionString::parse(&parsed.reveal()).expect("it was just written");
                assert!(again == parsed, "{} became {}", parsed.reveal(), again.reveal());
                format!("{parsed} {parsed:?}")
            }
            Err(error) => error.to_string(),
        };
        assert!(!shown.contains(TOKEN) || text.contains("Zq7"), "{shown}");
    }
});
