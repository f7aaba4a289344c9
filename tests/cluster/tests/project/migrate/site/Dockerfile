FROM scratch
COPY --from=pg:15 /bin/busybox /bin/busybox
RUN ["/bin/busybox", "sh", "-c", "/bin/busybox --install -s /bin && mkdir -m 777 /app /lib /state /usr"]
ARG RELEASE
ARG NAME
RUN echo "$NAME $RELEASE" >/app/index.html
ENV RELEASE=$RELEASE
WORKDIR /app
USER 70:71
STOPSIGNAL SIGKILL
# Like many servers, it does not start if its PID file exists.
CMD ["sh", "-ec", "set -C; echo 1 >/state/httpd.pid; exec httpd -f -p 8000"]
