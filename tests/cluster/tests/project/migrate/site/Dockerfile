FROM scratch
COPY --from=pg:15 /bin/busybox /bin/busybox
RUN ["/bin/busybox", "sh", "-c", "/bin/busybox --install -s /bin && mkdir /app /lib /usr"]
ARG RELEASE
ARG NAME
RUN echo "$NAME $RELEASE" >/app/index.html
ENV RELEASE=$RELEASE
WORKDIR /app
USER 70:71
STOPSIGNAL SIGKILL
CMD ["httpd", "-f", "-p", "8000"]
