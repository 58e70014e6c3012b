//! Fuzzes the connection string parser. A string that parses must survive a round trip. The token
//! must not appear in `Display` or `Debug` output, or in a parse error.
#![no_main]

use client::ConnectionString;
use libfuzzer_sys::fuzz_target;

const TOKEN: &str = "tercet_Zq7Zq7Zq7";

fuzz_target!(|text: &str| {
    // The prefixes keep the input from having the form `@FILE`, which would make the parser read a
    // file.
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
