# Installs packages of PyPI, npm and conda-forge below target/, once for each list. Source this file in the repository's root.

# Prints the folder for a list of packages: package_folder NAME PACKAGE...
package_folder() {
  echo "$PWD/target/packages/$1-$(echo "${@:2}" | cksum | cut -d' ' -f1)"
}

# Prints the path of a virtual environment with these packages: install_python PACKAGE...
install_python() {
  local venv
  venv=$(package_folder python "$@")
  if [ ! -e "$venv/installed" ]; then
    { python3 -m venv --clear "$venv" && "$venv/bin/pip" install --quiet --disable-pip-version-check --no-compile "$@"; } >&2 ||
      { echo "could not install $*: it needs python3 with venv, and PyPI" >&2; return 1; }
    touch "$venv/installed"
  fi
  echo "$venv"
}

# Prints the path of a copy of a module that can import these packages: install_node MODULE PACKAGE...
# Node.js looks for packages beside the module.
install_node() {
  local module=$1 folder
  shift
  folder=$(package_folder node "$@")
  if [ ! -e "$folder/installed" ]; then
    rm -rf "$folder"
    mkdir -p "$folder"
    echo '{ "private": true }' >"$folder/package.json"
    npm install --prefix "$folder" --loglevel error --no-audit --no-fund --save-exact "$@" >&2 ||
      { echo "could not install $*: it needs npm and its registry" >&2; return 1; }
    touch "$folder/installed"
  fi
  cp "$module" "$folder/" && echo "$folder/${module##*/}"
}

# Prints the folder of a package of conda-forge, whose programs are in its bin/: install_conda PACKAGE
install_conda() {
  local folder
  folder=$(package_folder conda "$1")
  if [ ! -e "$folder/installed" ]; then
    rm -rf "$folder"
    micromamba create --quiet --yes --prefix "$folder" --channel conda-forge "$1" >&2 ||
      { echo "could not install $1: it needs micromamba and conda-forge" >&2; return 1; }
    touch "$folder/installed"
  fi
  echo "$folder"
}
