# An image with the static program and nothing else.
#   packaging/static && docker build -f packaging/Dockerfile -t esker .
#   docker run -p 127.0.0.1:7447:7447 -v esker:/var/lib/esker esker
FROM scratch
COPY target/static/esker /usr/bin/esker
# This also makes the folder of the store, and gives it to the relay's user.
COPY --chown=65532:65532 packaging/esker.toml /var/lib/esker/
USER 65532:65532
WORKDIR /var/lib/esker
ENV PATH=/usr/bin ESKER_LISTEN=0.0.0.0:7447
EXPOSE 7447
VOLUME /var/lib/esker
ENTRYPOINT ["esker"]
CMD ["serve"]
