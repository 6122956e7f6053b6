# The application alone, without Sluice.
FROM debian:12-slim
RUN apt-get update \
  && apt-get install -y --no-install-recommends python3-django gunicorn \
  && rm -rf /var/lib/apt/lists/*
WORKDIR /app
COPY notes notes
RUN chmod -R a+rX notes
ENV DJANGO_SETTINGS_MODULE=notes.settings
USER 65534:65534
CMD ["gunicorn", "--threads", "4", "--bind", "127.0.0.1:8000", "notes.wsgi"]
