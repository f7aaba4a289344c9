# Sourced by host.sh. Needs qemu-user-static, whose emulators systemd registers at boot.

# RUN for another platform, through an emulator.
emulated_builds() {
    local app=/tmp/emulated platforms=linux/amd64,linux/arm64 handler=/proc/sys/fs/binfmt_misc/qemu-aarch64
    mkdir -p $app
    # An arm64 program that creates the directory /ran, and exits with the result.
    python3 - >$app/arm64 <<'PROGRAM'
import struct, sys
code = struct.pack("<7I", 0x92800C60, 0x100000C1, 0xD2803DA2, 0xD2800448, 0xD4000001, 0xD2800BA8, 0xD4000001) + b"/ran\0"
size = 120 + len(code)
header = b"\x7fELF\2\1\1" + bytes(9) + struct.pack("<HHIQQQIHHHHHH", 2, 183, 1, 0x400078, 64, 0, 0, 64, 56, 1, 0, 0, 0)
sys.stdout.buffer.write(header + struct.pack("<IIQQQQQQ", 1, 5, 0, 0x400000, 0x400000, size, size, 0x1000) + code)
PROGRAM
    chmod 755 $app/arm64
    cp /bin/busybox $app/busybox
    cat >$app/Dockerfile <<'DOCKERFILE'
FROM scratch AS amd64
COPY busybox /
RUN ["/busybox", "mkdir", "/ran"]
FROM scratch AS arm64
COPY arm64 /
RUN ["/arm64"]
FROM $TARGETARCH
DOCKERFILE
    ok "a build for two platforms" shoal build --platform $platforms --output $app.out $app
    ok "the native step has run" test -d $app.out/linux_amd64/ran
    ok "the emulated step has run" test -d $app.out/linux_arm64/ran
    echo 0 >$handler
    refused "RUN without an emulator" "qemu-user-static" shoal build --platform $platforms $app
    echo 1 >$handler
    shoal builder prune --all --force >/dev/null
    rm -rf $app $app.out
}
