# Lets aider write the website that brief.txt describes. Run it as a job: mesh30k run --project --models -- sh build.sh [MODEL]
set -eu

# The job has no terminal, no network and no .git. The histories would come back as changes to the project.
aider --model "openai/${1:-auto}" --message-file brief.txt --yes-always \
  --no-git --no-check-update --no-analytics --no-show-model-warnings --no-show-release-notes --no-pretty \
  --chat-history-file /dev/null --input-history-file /dev/null \
  index.html style.css

# aider also exits with 0 if the model has failed, or has written no file.
test -s index.html || { echo "the model wrote no index.html; read its reply above, or try a larger model" >&2; exit 1; }
