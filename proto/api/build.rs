use std::error::Error;

const FILES: [&str; 6] =
    ["dfdaemon.proto", "observe.proto", "scheduler.proto", "local.proto", "manager.proto", "snapshots.proto"];

/// protox parses the contracts, so this crate needs no `protoc`.
fn main() -> Result<(), Box<dyn Error>> {
    println!("cargo:rerun-if-changed=protos");
    let descriptors = protox::compile(FILES, ["protos"])?;
    // Hold secrets: `src/masked.rs` says what may be shown of them.
    let masked = [
        ".d7y.scheduler.v1.PullGrant",
        ".d7y.scheduler.v1.RegistryResponse",
        ".d7y.local.v1.PutLogin",
        ".d7y.manager.v1.Token",
    ];
    tonic_prost_build::configure()
        .codec_path("crate::codec::SmallBuffers")
        .skip_debug(masked)
        .type_attribute(".d7y.observe.v1", "#[derive(serde::Serialize, schemars::JsonSchema)]")
        .type_attribute(
            ".d7y.local.v1.DiskStatus",
            "#[derive(serde::Serialize, serde::Deserialize)]\n#[serde(rename_all = \"camelCase\")]",
        )
        .bytes(".d7y.local.v1.FileBytes.bytes")
        .bytes(".d7y.scheduler.v1.RegistryResponse.body")
        .boxed(".d7y.local.v1.Response.kind.file_progress")
        .boxed(".d7y.scheduler.v1.Assignment.zoning")
        .compile_fds(descriptors)?;
    tonic_prost_build::configure()
        .codec_path("crate::codec::SmallBuffers")
        .build_server(false)
        .skip_debug([".runtime.v1.AuthConfig"])
        .compile_fds(protox::compile(["cri.proto"], ["protos"])?)?;
    tonic_prost_build::configure()
        .codec_path("crate::codec::SmallBuffers")
        .skip_debug([".csi.v1.PublishRequest"])
        .compile_fds(protox::compile(["csi.proto", "registration.proto"], ["protos"])?)?;
    Ok(())
}
