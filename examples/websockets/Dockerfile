FROM node:24-slim
ENV NODE_ENV=production
WORKDIR /app

# The dependencies come first, so that a change of the code does not install them again.
COPY package.json package-lock.json ./
RUN npm ci
COPY server.js index.html ./

USER node
CMD ["node", "server.js"]
