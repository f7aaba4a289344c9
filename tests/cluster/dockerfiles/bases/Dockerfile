# The base images, built from busybox so that no test needs a registry. Each stage is tagged with its name.

FROM scratch AS busybox
ADD busybox.tar /
COPY files /
RUN chown node:node /home/node && chmod 700 /root && chmod 1777 /tmp
ENV PATH=/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin
CMD ["sh"]

# Its /bin, /sbin and /lib are links, as in distributions with a merged /usr.
FROM scratch AS debian
ADD merged.tar /
COPY files /
RUN chown node:node /home/node && chmod 700 /root && chmod 1777 /tmp
ENV PATH=/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin
CMD ["bash"]

FROM busybox AS alpine
CMD ["/bin/sh"]

FROM busybox AS golang
ENV GOPATH=/go
ENV PATH=/go/bin:$PATH GOTOOLCHAIN=local
WORKDIR /go

FROM busybox AS node
ENV NODE_VERSION=20.1.0
ENTRYPOINT ["docker-entrypoint.sh"]
CMD ["node"]

FROM debian AS python
ENV LANG=C.UTF-8
CMD ["python3"]

FROM busybox AS nginx
LABEL maintainer="NGINX Docker Maintainers"
ENV NGINX_VERSION=1.27.0
COPY nginx /
ENTRYPOINT ["/docker-entrypoint.sh"]
EXPOSE 80
STOPSIGNAL SIGQUIT
CMD ["nginx", "-g", "daemon off;"]

FROM busybox AS onbuild
WORKDIR /usr/src/app
ONBUILD ARG NODE_ENV=production
ONBUILD ENV NODE_ENV $NODE_ENV
ONBUILD COPY package.json ./
ONBUILD RUN npm install && npm cache clean --force
ONBUILD COPY . .
CMD ["npm", "start"]
VOLUME /data
