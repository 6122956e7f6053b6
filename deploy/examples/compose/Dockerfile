# Adds Sluice to the image of deploy/examples/django.
FROM notes
USER 0:0
COPY --from=sluice /opt/sluice /opt/sluice
ENV PATH=/opt/sluice/bin:$PATH
COPY sluice.yml /etc/sluice/
RUN mkdir -p /srv/databases
ENTRYPOINT ["sluice", "mount", "--config", "/etc/sluice/sluice.yml"]
