# A builder image for buildx's docker-container driver. Debian and conda-forge have no buildkitd, so these scripts present the
# BuildKit that dockerd contains under the two commands that the driver calls.
FROM systems
COPY --chmod=755 buildkitd buildctl /usr/local/bin/
ENTRYPOINT ["buildkitd"]
