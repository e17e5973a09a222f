# shellcheck shell=bash
# Cargo's settings for a build that no edit follows. Incremental data would cost time and gigabytes, and each unit of code
# generation has its own copy of every small function. Dependencies are built alike with and without these.
export CARGO_INCREMENTAL=0 CARGO_PROFILE_DEV_CODEGEN_UNITS=2
