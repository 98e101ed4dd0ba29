name: CI

on:
  push:
    branches: [main]
  pull_request:
  workflow_dispatch:

permissions:
  contents: read

concurrency:
  group: ${{ github.workflow }}-${{ github.ref }}
  cancel-in-progress: ${{ github.event_name == 'pull_request' }}

jobs:
  gate:
    runs-on: ubuntu-24.04
    timeout-minutes: 180
    container:
      image: debian:12
      # The init process reaps the orphans of killed workers. The test servers keep their data in /dev/shm
      # if 2 GB are free. Docker's seccomp profile refuses `setarch -R`, and LeakSanitizer uses ptrace.
      options: --init --shm-size=4g --security-opt seccomp=unconfined --cap-add SYS_PTRACE
    env:
      LANG: C.UTF-8
      MSG_CACHE: /var/cache/sqlite-msg
      CCACHE_MAXSIZE: 1G
    steps:
      # Without git, the checkout would be an archive with no history. The cache is packed with zstd.
      - name: Prepare the container
        run: |
          apt-get update -q
          DEBIAN_FRONTEND=noninteractive apt-get install -yq --no-install-recommends \
            ca-certificates git libc6-dev python3-venv zstd
          git config --system --add safe.directory "$GITHUB_WORKSPACE"
      - uses: actions/checkout@v6
        with:
          fetch-depth: 0 # The linter reads the history.
          persist-credentials: false
      # Nothing removes old tools from the cache, so it starts empty when the scripts that fill it change.
      - uses: actions/cache/restore@v5
        id: cache
        with:
          path: ${{ env.MSG_CACHE }}
          key: gate-${{ hashFiles('tests/ci/*.sh', 'packaging/*.sh') }}-${{ github.sha }}
          restore-keys: gate-${{ hashFiles('tests/ci/*.sh', 'packaging/*.sh') }}-
      - name: Install the compilers and interpreters
        run: tests/ci/toolchain.sh >>"$GITHUB_PATH"
      - name: Run the gate
        run: .ci/run
      # The downloads and objects are worth keeping after a failed test too.
      - uses: actions/cache/save@v5
        if: >-
          !cancelled() && github.ref == 'refs/heads/main' &&
          steps.cache.outcome == 'success' && steps.cache.outputs.cache-hit != 'true'
        with:
          path: ${{ env.MSG_CACHE }}
          key: ${{ steps.cache.outputs.cache-primary-key }}

  native:
    name: native (${{ matrix.runner }})
    strategy:
      fail-fast: false
      matrix:
        include:
          - { runner: ubuntu-24.04-arm, shell: bash }
          - { runner: macos-15, shell: bash }
          - { runner: windows-2025, shell: "msys2 {0}" }
    runs-on: ${{ matrix.runner }}
    timeout-minutes: 60
    defaults:
      run:
        shell: ${{ matrix.shell }}
    steps:
      - uses: actions/checkout@v6
        with:
          persist-credentials: false
      - uses: msys2/setup-msys2@v2
        if: runner.os == 'Windows'
        with:
          msystem: UCRT64
          update: true
      # Linux uses the Python of conda-forge and macOS that of Homebrew, which can load extensions.
      - run: MSG_CACHE=$RUNNER_TEMP/cache tests/ci/toolchain.sh >>"$GITHUB_PATH"
        if: runner.os == 'Linux'
      - uses: actions/setup-python@v6
        if: runner.os == 'Windows'
        id: python
        with:
          python-version-file: .python-version
      - run: tests/ci/native.sh deps
      - run: tests/ci/native.sh build
        id: build
      - run: tests/ci/native.sh test
      - run: tests/ci/native.sh python
        if: ${{ !cancelled() && steps.build.outcome == 'success' }}
        env:
          MSG_PYTHON: ${{ steps.python.outputs.python-path }}
