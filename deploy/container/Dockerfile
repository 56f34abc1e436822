# `make image` gathers the folders that are copied here. A node writes only to its volume, so the root may be read-only.
FROM scratch
COPY root/ /
COPY --chown=10001:10001 owned/ /var/lib/
USER 10001:10001
ENV PATH=/bin FLOTILLA_ADMIN=127.0.0.1:9640 TMPDIR=/var/lib/flotilla
VOLUME /var/lib/flotilla
WORKDIR /var/lib/flotilla
EXPOSE 9092 5672 9640
HEALTHCHECK --interval=5s --timeout=5s --start-period=10m CMD wget -q -Y off -O - "http://$FLOTILLA_ADMIN/readyz"
ENTRYPOINT ["flotilla"]
CMD ["server", "--config", "/etc/flotilla/node.toml"]
