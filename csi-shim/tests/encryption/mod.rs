//! The parameters `encrypted` and `encryptionKey` of a StorageClass.

use super::*;

#[tokio::test]
async fn a_class_that_asks_for_encryption_never_gets_a_plain_volume() {
    let (fake, controller) = controller().await;
    for (name, parameter, value, code, key) in [
        ("a", "encrypted", "true", Code::Ok, "default"),
        ("a", "encrypted", "true", Code::Ok, "default"),
        ("a", "encryptionKey", "team", Code::AlreadyExists, "default"),
        ("b", "encryptionKey", "team", Code::Ok, "team"),
        ("c", "encrypted", "false", Code::Ok, ""),
        ("c", "encrypted", "true", Code::AlreadyExists, ""),
    ] {
        let parameters = BTreeMap::from([(parameter.to_owned(), value.to_owned())]);
        let call = CreateVolumeRequest { parameters, ..wanted(name) };
        assert_eq!(create_code(&controller, call).await, code, "{name} with {parameter}");
        assert_eq!(fake.last_created().encryption_key, key);
    }
}
