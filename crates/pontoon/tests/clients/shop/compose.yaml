name: shop
services:
  proxy:
    build:
      context: .
      target: proxy
    ports: ["127.0.0.1:8080:80"]
    networks: [front]
    depends_on:
      web: { condition: service_healthy }
    healthcheck:
      test: netstat -ltn | grep -q ':80 '
      interval: 1s
      start_interval: 200ms
      start_period: 10s
  web:
    build:
      context: .
      target: web
      args: { PORT: "8000" }
    environment: { DATABASE: db }
    networks: [front, back]
    depends_on:
      db: { condition: service_healthy }
    healthcheck:
      test: ["CMD", "wget", "-qO-", "http://127.0.0.1:8000/cgi-bin/index.cgi"]
      interval: 1s
      start_interval: 200ms
      start_period: 10s
    deploy:
      resources:
        limits: { memory: 64M }
  db:
    image: busybox
    command: sh -c "echo 3 >/data/stock && echo ready && exec httpd -f -p 5432 -h /data"
    volumes: ["data:/data"]
    networks: [back]
    healthcheck:
      test: wget -qO- http://127.0.0.1:5432/stock
      interval: 1s
      start_interval: 200ms
      start_period: 10s
networks:
  front:
  back: { internal: true }
volumes:
  data:
