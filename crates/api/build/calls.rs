//! Generates, for each call of the proto files, a marker type and a method of `Client`.

use std::fmt::{Result, Write};

use prost_types::FileDescriptorSet;

/// Calls whose method of `Client` is written by hand, in `crates/api/src/client.rs`.
const BY_HAND: [&str; 3] = ["CreateCluster", "CreateVolume", "GetStatus"];

/// Writes the code that `crates/api/src/rpc.rs` includes.
pub fn generate(files: &FileDescriptorSet, code: &mut String) -> Result {
    let mut names = Vec::new();
    for service in files.file.iter().flat_map(|file| &file.service) {
        for method in &service.method {
            let name = method.name();
            let path = format!("/ballast.v1.{}/{name}", service.name());
            let [request, response] = [method.input_type(), method.output_type()]
                .map(|message| message.replace(".ballast.v1.", "crate::v1::"));
            writeln!(
                code,
                "/// The call `{path}`.
                pub struct {name};
                impl Rpc for {name} {{
                    const NAME: &'static str = {name:?};
                    const PATH: &'static str = {path:?};
                    type Request = {request};
                    type Response = {response};
                }}"
            )?;
            if !BY_HAND.contains(&name) {
                writeln!(
                    code,
                    "impl crate::Client {{
                        /// Makes the call [`{name}`] with [`Self::call`].
                        pub async fn {}(&self, request: {request}) -> Result<{response}, Status> {{
                            self.call::<{name}>(request).await
                        }}
                    }}",
                    snake_case(name)
                )?;
            }
            names.push(name);
        }
    }
    writeln!(
        code,
        "/// Invokes the given macro with the names of all calls.
        #[macro_export]
        macro_rules! with_all_calls {{ ($then:ident) => {{ $then! {{ {} }} }} }}",
        names.join(" ")
    )
}

fn snake_case(name: &str) -> String {
    let mut snake = String::new();
    for letter in name.chars() {
        if letter.is_uppercase() && !snake.is_empty() {
            snake.push('_');
        }
        snake.push(letter.to_ascii_lowercase());
    }
    snake
}
