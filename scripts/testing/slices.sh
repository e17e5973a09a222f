# shellcheck shell=bash disable=SC2154
# The slices of the long tier, and the paths that call for each: one function `run_NAME` for each, which scripts/test.sh
# calls. None may take more than 40 minutes after the default tier.

slices=(
    simulator processes kubernetes seeds faults conformance fuzz csi kubernetes-faults guest conformance-multi release
    sources packages long-run volumes scale kubernetes-life kubernetes-turnover kubernetes-tls kubernetes-backups
    conformance-groups page
)
of_operator=(kubernetes-life kubernetes-turnover kubernetes-tls kubernetes-backups)
of_kubernetes=(kubernetes kubernetes-faults "${of_operator[@]}" conformance conformance-multi conformance-groups)

# crates_of SLICE: the crates whose binaries or tests the slice runs. The slice also tests all that those depend on.
crates_of() {
    case $1 in
        # The long tests of the daemon's library are in `simulator`.
        simulator) echo sim daemon ;;
        seeds | long-run | scale) echo sim ;;
        fuzz) echo node repository ;;
        faults | volumes | page) echo daemon tools ;;
        csi | guest | conformance*) echo daemon tools csi-shim ;;
        processes | kubernetes* | release | packages | sources) echo daemon tools csi-shim operator ;;
    esac
}

# slices_for_crate NAME: the slices that run the crate ballast-NAME, or a crate that depends on it.
slices_for_crate() {
    local users slice crate
    users=$(cargo tree --locked --workspace --edges normal,build --prefix none --format '{p}' --invert "ballast-$1") || return
    for slice in "${slices[@]}"; do
        for crate in $(crates_of "$slice"); do
            [[ $users != *"ballast-$crate "* ]] || echo "$slice"
        done
    done
}

# slices_for PATH: the slices that a change of this file calls for.
slices_for() {
    case $1 in
        docs/guide/*) slices_for_page "$(basename "$1" .md)" ;;
        *.md) ;;
        Cargo.toml | Cargo.lock | rust-toolchain.toml) echo "${slices[@]}" ;;
        deny.toml) echo sources ;;
        crates/* | tests/sim/*) slices_for_crate "$(cut -d / -f 2 <<<"$1")" ;;
        daemon/* | csi-shim/* | raft-store/* | nvme-tcp/* | tools/*) slices_for_crate "${1%%/*}" ;;
        scripts/image.sh) echo kubernetes-faults "${of_operator[@]}" ;;
        deploy/package/* | deploy/check/package.sh | scripts/package.sh) echo packages ;;
        deploy/udev/*) echo guest ;;
        deploy/prometheus/*) echo simulator sources ;;
        deploy/grafana/*) echo sources ;;
        deploy/*) echo sources "${of_kubernetes[@]}" ;;
        benches/page.py) echo page ;;
        tests/e2e/*backup*) echo processes csi kubernetes-backups ;;
        tests/e2e/tests/ui/*) echo processes ;;
        tests/fuzz/*) echo fuzz ;;
        tests/e2e/*conformance*) echo conformance conformance-multi conformance-groups ;;
        tests/e2e/*kubernetes* | scripts/kubernetes.sh) echo "${of_kubernetes[@]}" ;;
        scripts/helm.sh | scripts/chart.sh) echo sources kubernetes-faults "${of_operator[@]}" ;;
        tests/e2e/src/guide.rs) echo processes faults csi kubernetes kubernetes-faults "${of_operator[@]}" ;;
        tests/e2e/*vm* | tests/e2e/*guest* | scripts/kernel-guest.sh) echo guest ;;
        tests/e2e/tests/*csi*) echo csi ;;
        tests/e2e/tests/*chart* | tests/e2e/tests/deploy.rs) echo sources ;;
        tests/e2e/tests/package.rs) echo packages ;;
        benches/volumes.py | benches/nodes.py | benches/drain*.py) echo volumes ;;
        tests/e2e/*) echo processes faults csi ;;
    esac
}

# slices_for_page NAME: the slices of the tests that read this page of the guide. `sources` takes its pages from a list.
slices_for_page() {
    local reader
    echo sources
    while IFS= read -r reader; do
        slices_for "$reader"
    done < <(grep -rlzsP --include='*.rs' "Section::\w+\(\s*\"\Q$1\E\"|\"docs/guide/\Q$1\E\.md" tests/e2e)
}

# slices_since COMMIT: for all files that differ from it, committed or not; one a line, in the order of `slices`.
slices_since() {
    local base path called wanted=' ' slice
    base=$(git merge-base "$1" HEAD 2>/dev/null) || return
    while IFS= read -r -d '' path; do
        called=$(slices_for "$path") || return
        wanted+="${called//$'\n'/ } "
    done < <(git diff -z --name-only --no-renames "$base" && git ls-files -z --others --exclude-standard)
    for slice in "${slices[@]}"; do [[ $wanted != *" $slice "* ]] || echo "$slice"; done
}

# modules NAME...: a filter for the end-to-end tests of these modules.
modules() {
    local IFS='|'
    echo "($end_to_end & test(/^(long::)?($*)::/))"
}

# The end-to-end tests of every other module are in `processes`.
of_faults=$(modules failover network pause damage export recover)
of_csi=$(modules 'csi\w*' map)
of_sources=$(modules deploy chart)
of_packages=$(modules package)

run_simulator() {
    nextest simulator "package(ballast-sim) | ($long - $end_to_end)" BALLAST_LONG=1
    nextest stalled-volumes 'package(ballast-sim) & test(disks_that_stall)' BALLAST_SIM_VOLUMES=1000
    nextest store-histories 'binary_id(ballast-raft-store::all) & test(/^snapshots::/)' BALLAST_STORE_SEEDS=3000
}

build_simulator() { stage seeds-build cargo build --profile sim --locked -p ballast-sim --bin simulate; }

# A failed seed prints the command that replays it.
run_seeds() {
    local simulate=target/sim/simulate
    build_simulator
    test_stage seeds "$simulate" --first "$first_seed" --hours 0.2 --jobs "$(nproc)"
    test_stage move-seeds "$simulate" --moves --first "$first_seed" --hours 0.05 --jobs "$(nproc)"
    test_stage full-seeds "$simulate" --full --first "$first_seed" --hours 0.05 --jobs "$(nproc)"
    test_stage nvme-seeds "$simulate" --nvme --first "$first_seed" --hours 0.05 --jobs "$(nproc)"
}

# Always the same seed: it sets the rate of faults, and with many a million steps take hours.
run_long_run() {
    build_simulator
    check long-run target/sim/simulate --seed 1000 --steps 1000000 --limit "$stage_seconds"
}

run_processes() {
    stage processes-tools scripts/install-test-tools.sh --vault
    stage processes-s3 scripts/install-test-tools.sh --seaweedfs
    nextest processes "$end_to_end - ($in_guest | $of_faults | $of_csi | $of_sources | $of_packages)" BALLAST_LONG=1
}

run_faults() { nextest faults "$of_faults" BALLAST_LONG=1; }

run_csi() { nextest csi "$of_csi" BALLAST_LONG=1; }

run_guest() {
    guest guest BALLAST_LONG=1 vm::
    # Before Linux 6.10 the driver has to remove the paths of a lease that has ended.
    # Debian builds 6.1 without CONFIG_NVME_AUTH, so no host can prove a secret there.
    guest old-kernel BALLAST_GUEST_KERNEL=6.1 vm::nvme vm::long::nvme_driver --skip proves_its_secret
}

# on_kubernetes NAME PROGRAM [ARGUMENT...]
on_kubernetes() {
    local target=${CARGO_TARGET_DIR:-target} parts=()
    run_build
    case $1 in
        conformance-groups) parts=(groups) ;;
        conformance*) parts=(conformance) ;;
        kubernetes-backups) parts=(velero) ;;
    esac
    stage kubernetes-build scripts/kubernetes.sh "$target/kubernetes" "$target/debug" "${parts[@]}"
    test_stage "$1" cargo test --locked -p ballast-e2e --test "$2" -- "${@:3}"
}

kubernetes_faults=(kubelet-gone all-killed installed-again power-loss)

run_kubernetes() { on_kubernetes kubernetes kubernetes "${kubernetes_faults[@]/#/--skip=}" --skip=life- --skip=backup-; }

kubernetes_turnover=(life-reinstalled life-all-replaced life-in-files)

kubernetes_tls=(life-tls life-certificates life-migrated)

run_kubernetes_life() {
    on_kubernetes kubernetes-life kubernetes life- "${kubernetes_turnover[@]/#/--skip=}" "${kubernetes_tls[@]/#/--skip=}"
}

run_kubernetes_tls() { on_kubernetes kubernetes-tls kubernetes "${kubernetes_tls[@]}"; }

run_kubernetes_turnover() { on_kubernetes kubernetes-turnover kubernetes "${kubernetes_turnover[@]}"; }

run_kubernetes_faults() { on_kubernetes kubernetes-faults kubernetes "${kubernetes_faults[@]}" nothing-left; }

run_kubernetes_backups() {
    stage kubernetes-s3 scripts/install-test-tools.sh --seaweedfs
    on_kubernetes kubernetes-backups kubernetes backup-
}

run_conformance() { on_kubernetes conformance conformance topology growth sources mounts serial capacity; }

run_conformance_multi() { on_kubernetes conformance-multi conformance attributes several; }

run_conformance_groups() { on_kubernetes conformance-groups conformance groups groups-serial; }

run_fuzz() {
    local target targets cores fuzz=(env RUSTC_BOOTSTRAP=1 cargo fuzz) # The sanitizer's flags are unstable.
    cores=$(nproc)
    stage fuzz-tools scripts/install-test-tools.sh --fuzz
    stage fuzz-build "${fuzz[@]}" build --fuzz-dir tests/fuzz
    mapfile -t targets < <(basename -s .rs tests/fuzz/fuzz_targets/*.rs)
    # Each uses one core.
    while ((${#targets[@]})); do
        for target in "${targets[@]:0:cores}"; do
            start_stage "fuzz-$target" "${fuzz[@]}" run --fuzz-dir tests/fuzz "$target" -- \
                -seed=$((first_seed % 2 ** 31 + 1)) -max_total_time=240
        done
        for target in "${targets[@]:0:cores}"; do
            await_stage "fuzz-$target"
            passed=$((passed + 1))
        done
        targets=("${targets[@]:cores}")
    done
}

build_release() {
    stage release-build cargo build --release --locked -p ballast-daemon -p ballast-tools -p ballast-csi-shim
}

# The programs as they are shipped: optimised, without debug assertions, and aborting at a panic.
run_release() {
    local programs
    programs=BALLAST_PROGRAMS=$(realpath -m target/release)
    build_release
    nextest release "($end_to_end - $in_guest - $long) | $of_faults" "$programs"
    guest release-guest "$programs" vm:: --skip long::
}

run_volumes() {
    build_release
    # A pool holds 4,096 replicas.
    check volumes python3 benches/volumes.py --many 10000 --pools-per-node 3 --size-mib 512
    check nodes python3 benches/nodes.py --nodes 30
    check drain python3 benches/drain.py
}

run_page() {
    build_release
    check page python3 benches/page.py --page 10000
}

run_scale() {
    build_simulator
    check scale target/sim/simulate --scale 100
}

run_sources() {
    stage sources-tools scripts/install-test-tools.sh --deny
    stage dependencies cargo deny check --hide-inclusion-graph bans licenses sources
    stage rustdoc env RUSTDOCFLAGS='-D warnings' cargo doc --workspace --no-deps --document-private-items --locked
    stage sources-helm scripts/helm.sh "${CARGO_TARGET_DIR:-target}/kubernetes"
    nextest manifests "$of_sources"
}

run_packages() {
    nextest install "$of_packages"
    rm -rf target/package
    stage package scripts/package.sh
    stage tarball deploy/check/package.sh target/package/*.tar.gz
    stage deb deploy/check/package.sh target/package/*.deb
}
